"""The official client's election, as it comes. A refused connection raises out of `run`."""

from support import ERRORS, FIXED, elect, violation

while True:
    try:
        elect(lambda _, over: over.wait(), timeouts=FIXED)
    except ERRORS as error:
        violation(f"the election has ended with {type(error).__name__}, without its callback")
