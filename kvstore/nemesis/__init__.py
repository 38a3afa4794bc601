"""The kinds of faults that chaos and `simulate` draw, and the scripts that inject them."""
