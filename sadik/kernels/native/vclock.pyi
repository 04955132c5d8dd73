from sadik.kernels.reference.vclock import *  # noqa: F403
