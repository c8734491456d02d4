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
]
