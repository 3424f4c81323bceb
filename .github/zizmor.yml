rules:
  unpinned-uses:
    config:
      policies:
        # Not pinned by commit yet. It runs only in jobs with a read-only token.
        mamba-org/setup-micromamba: ref-pin
        "*": hash-pin
  # actionlint does not know the syntax that this audit recommends.
  self-repository:
    disable: true
