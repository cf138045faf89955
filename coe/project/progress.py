"""Messages that are passed to a progress callback."""


class Announcement(str):
    """A sentence for the user, which a progress callback receives in place of a step's name."""


class UnevenStep(str):
    """The name of a step whose parts differ so much in length that its progress does not predict the time left."""


class Activity(str):
    """The name of a step of unknown length, which is often short. Only a terminal shows it, and not at once."""
