"""A CA on the workstation, and the certificates of the machines and their clients."""

from collections.abc import Callable

from .hosts import Host, Lab, Machine

NEW_KEY = "openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"


def issue(workstation: Host, name: str, alternative_names: str) -> None:
    workstation.write("extensions", f"subjectAltName={alternative_names}\n")
    workstation.type(f"{NEW_KEY} -subj /CN={name} -keyout {name}.key -out request")
    workstation.type(f"openssl x509 -req -in request -CA ca.crt -CAkey ca.key -CAcreateserial -days 365 -extfile extensions -out {name}.crt")


def issue_certificates(lab: Lab, names_of: Callable[[Machine], str]) -> None:
    """Puts ca.crt, client.crt and client.key into every home directory, and each machine's own node.crt and node.key into its."""
    workstation = lab.workstation
    workstation.type(f"{NEW_KEY} -x509 -days 3650 -subj '/CN=Lab CA' -keyout ca.key -out ca.crt")
    issue(workstation, "client", "DNS:client.example")
    for machine in lab.machines:
        issue(workstation, "node", names_of(machine))
        for name in ("ca.crt", "node.crt", "node.key", "client.crt", "client.key"):
            workstation.copy_secret(name, machine, name)
