// Package supervisor implements the service supervisor (Holder in the API), a separate process
// that tracks all processes of one service on a node. Any process that an agent or init script
// starts becomes a child of the supervisor when its own parent exits (PR_SET_CHILD_SUBREAPER), no
// matter how it daemonizes. The supervisor can therefore tell when no process is left, and needs
// neither root nor a cgroup to do so. It does not track processes that other daemons start on the
// service's behalf (cron, docker, a systemd unit).
//
// If clusterd's systemd unit delegates its cgroup, the service also runs in its own cgroup, so that
// its processes can be killed even if the supervisor itself was killed.
//
// The supervisor outlives both the worker that started it and the control process. When the node's
// lease expires, the supervisor removes the service's addresses and kills all its processes,
// without depending on any other process (SAFETY §8.4).
//
// node/worker/services starts supervisors and sends them requests. They run as a subcommand of
// cmd/clusterd.
package supervisor
