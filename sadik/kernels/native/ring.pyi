from sadik.kernels.reference.ring import *  # noqa: F403
