"""Deliver the store's changes to watchers, once and in order. Start with `hub`."""
