"""Makes TorchScript as users have it from before torch 2.16, which has these functions only in private modules."""

import warnings


def script(module):
    from torch.jit._script import script

    with warnings.catch_warnings(action="ignore", category=FutureWarning):
        return script(module)


def trace(module, example, **options):
    from torch.jit._trace import trace

    with warnings.catch_warnings(action="ignore", category=FutureWarning):
        return trace(module, example, **options)
