from sadik.kernels.reference.digest import *  # noqa: F403
