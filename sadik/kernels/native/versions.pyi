from sadik.kernels.reference.versions import *  # noqa: F403
