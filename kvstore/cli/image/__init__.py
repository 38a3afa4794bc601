"""What only the container image runs, so that it can replace etcd's image. See the Dockerfile."""
