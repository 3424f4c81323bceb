rules:
  unpinned-uses:
    config:
      policies:
        "*": hash-pin
  # actionlint does not know the syntax that this audit recommends.
  self-repository:
    disable: true
