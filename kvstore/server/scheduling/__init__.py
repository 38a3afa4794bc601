"""Decides what a member's only event loop works on, so that no iteration of it takes long."""
