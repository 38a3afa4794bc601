"""The dashboard: a web server that speaks only etcd's client API, and the page in ``static/``.

The page posts JSON to ``/api/NAME``. Keys and values travel as strings in which bytes that are not
UTF-8 are lone surrogates, as in `kvstore.client`. No response grows with the store: long work
returns a cursor. The page uses no framework, so the wheel needs no build step.
"""
