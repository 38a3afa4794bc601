"""Users, roles, permissions and tokens, as etcd has them (AUT-01 to AUT-30).

    store          the replicated part: users, roles and the auth revision, changed by log entries
    records        their format in table AUTH: etcd's own messages
    permissions    the keys that each user may read and write; `ranges` merges the intervals
    checks         the rule of every RPC, and the permissions that a request needs
    authorization  decides whether a caller may send a request
    passwords      bcrypt
    tokens         simple tokens; `jwt_tokens` has the signed ones, `options` reads --auth-token

Nothing here reads a clock or a file, or draws a random number for a decision that all members must
share. Hashing a password takes 60 ms: run `passwords` on a thread.
"""
