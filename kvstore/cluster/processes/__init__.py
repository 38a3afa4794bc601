"""Starts processes with a safe environment, and ensures that none outlives its test."""
