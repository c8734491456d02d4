"""The cells that cannot meet their rule.

Each entry is a pattern of cell names, a part of the expected complaint, and the reason. Such a cell
still runs, and fails with any other complaint.
"""

ALLOWED = [
    (
        "apps/agent/callee-restarts-all-down/policies",
        "registrations: ",
        "Until it has synced, a restarted agent cannot know whether a token was revoked, so it rejects the request.",
    ),
    (
        "apps/agent/nested-call/*",
        "the nested call has failed",
        "A stopping agent cannot tell this call from a new one, and would never end if it accepted those.",
    ),
    (
        "defaults/commands/acl-enable/plain",
        "any user gets the management token",
        "Whoever calls `acl bootstrap` first could also have enabled the ACLs of the open cluster.",
    ),
    (
        "defaults/revoked/*/recover-from-backup",
        "the revoked right works again",
        "After the loss of all servers, nothing knows a revocation that is newer than the backup.",
    ),
    (
        "defaults/revoked/token-rotated/recover-from-backup-and-restore-newer",
        "the revoked right works again",
        "The server was installed from a copy of the earlier files, and no restore ends the token in a server's config.",
    ),
]
