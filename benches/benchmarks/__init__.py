"""The modules of scripts/bench. Other scripts that start agents use `fleet` too."""
