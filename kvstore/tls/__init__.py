"""TLS for clients and peers: certificates, contexts, and verification by etcd's rules."""
