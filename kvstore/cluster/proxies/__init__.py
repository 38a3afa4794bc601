"""What stands between members and clients: `links` carry bytes, and `rpcs` understands calls."""
