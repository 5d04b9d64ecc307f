"""Where Xebec's API may differ from the recording. In a replacement, `…` stands for any text."""

from ..recording import Difference

DIFFERENCES: list[Difference] = [
    Difference(
        "",
        r'^422 Invalid: [^|]*metadata\.uid: Invalid value: "(#\w+)"[^|]*',
        r"409 Conflict: …Precondition failed: UID in precondition: \1, … ",
        listed="A patch or an apply that names a uid other than the object's",
    ),
    Difference(r"^pod-\d+/watch", "MODIFIED #other finalizers=0, DELETED", "DELETED", listed="A pod that is deleted at once"),
]
