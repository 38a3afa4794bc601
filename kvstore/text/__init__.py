"""Text for terminals: columns, escapes, and suggestions for misspelt words."""
