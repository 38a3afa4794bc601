"""What a member reports about itself: metrics, logs, warnings, health checks and pages."""
