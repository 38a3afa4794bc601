"""A member's typed settings, and the rules that they must obey. `cli` parses the flags."""
