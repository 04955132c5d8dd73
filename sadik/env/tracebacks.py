"""Prevents reference cycles between errors and the requests that they reject.

A traceback holds every frame that its error has passed, and those frames hold the request. If one of them can
also reach the error, through a job, a reply or a future, only the cycle collector frees the request. The
collector counts objects and not bytes, so a few hundred large requests can fill the memory before it runs.

So an error's traceback is dropped when the error is stored or becomes a reply, and code that keeps a
reference to an error raises a copy of it to its caller.
"""

from __future__ import annotations


def drop_traceback[Error: BaseException](error: Error) -> Error:
    """Remove the tracebacks of a handled error and of its causes, and return the error."""
    error.__traceback__ = None
    for cause in (error.__cause__, error.__context__):
        if cause is not None and cause.__traceback__ is not None:
            drop_traceback(cause)
    return error


def copy_error[Error: BaseException](error: Error) -> Error:
    """Return an error with the same class and fields, to raise in place of one that is still referenced."""
    # ``copy.copy`` would call the constructor with ``args``, which lack some of its arguments.
    copy = type(error).__new__(type(error), *error.args)
    copy.__dict__.update(error.__dict__)
    return copy
