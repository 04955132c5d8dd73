from sadik.kernels.reference.merkle import *  # noqa: F403
