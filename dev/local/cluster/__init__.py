"""The local Kubernetes cluster: a control plane and three nodes, each in its own *machine*.

A machine is a set of Linux namespaces (network, mount, PID, UTS, IPC) with an init process that supervises the
machine's services. Its mounts, sockets, routes and firewall rules exist only in those namespaces. Killing the init
process therefore acts like a power failure, and leaves only directories and cgroups to remove on the host.

    layout                names, addresses and directories
    machine, init/        starting, stopping and inspecting a machine; its init process
    cgroups               the machines' cgroups, v1 and v2
    network               links and routes between the machines and the host
    pki, kubeconfigs      certificates, and the kubeconfigs that use them
    control_plane, node   the services and configuration files of each machine
    addons, desired       the add-on manifests; the complete desired state
    volumes               the dynamic volume provisioner
    load_balancers        the controller that assigns addresses to LoadBalancer Services
    store                 container images, unpacked once and shared by all nodes
    preflight, health     checks of the host and of the running cluster
    kube_proxy_watchdog   restarts a kube-proxy that is stuck after a node starts
    bring_up, teardown    `up` and `down`
    faults                node failures and network cuts

This file must not import anything: the init process imports this package with only the standard library available.
"""
