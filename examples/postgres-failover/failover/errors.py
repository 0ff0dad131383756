"""The ways in which a run ends early."""


class Missing(Exception):
    """Something that the example needs is not installed or cannot be used."""


class Failed(Exception):
    """A step or a check has failed."""
