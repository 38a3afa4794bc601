"""A member's metrics, logs, warnings, health checks and status pages."""
