"""Text that people read and type: tables, diffs, Go's value syntax and Kubernetes' objects."""
