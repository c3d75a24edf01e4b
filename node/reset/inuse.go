package reset

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/procfs"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
	"github.com/blockhouse-san/blockhouse/service/statefile"
)

// rebootInstead is the way out when the commands that end a use need a quorum.
const rebootInstead = "; if the cluster has no quorum, reboot this machine instead"

// checkUnused returns an error if anything still uses the node. It reports only the first kind of use
// that it finds, because ending that kind usually ends the later ones too.
func checkUnused(ctx context.Context, cfg *config.Config) error {
	boot, err := env.BootID()
	if err != nil {
		return err
	}
	for _, kind := range []struct {
		find func() ([]string, error)
		next string
	}{
		{func() ([]string, error) { return runningArbiter(cfg.DataDir) }, "systemctl stop clusterd"},
		{func() ([]string, error) { return statefile.Left(cfg.RunDir, boot) }, advice.Run("service stop NAME") + rebootInstead},
		{func() ([]string, error) { return attachedDisks(cfg.Name) }, "run these commands, and repeat the reset" + rebootInstead},
		{func() ([]string, error) {
			proof, err := kernelstate.VerifyNodeClean(*cfg, boot, nil)
			return proof.Found, err
		}, "end these uses, and repeat the reset" + rebootInstead},
		{func() ([]string, error) { return lastingSessions(ctx, cfg) },
			"log those hosts out, or detach their disks; clusteradm session list shows their targets"},
	} {
		uses, err := kind.find()
		if err != nil {
			return fmt.Errorf("reset: check that this machine is not in use: %w", err)
		}
		if len(uses) > 0 {
			return refusal(kind.next, "reset: this machine is still in use:\n  %s", strings.Join(uses, "\n  "))
		}
	}
	return nil
}

func runningArbiter(dataDir string) ([]string, error) {
	lock, err := filelock.Open(filepath.Join(dataDir, "arbiter", "lock"), filelock.Shared)
	switch {
	case errors.Is(err, filelock.ErrHeld):
		return []string{"clusterd is running as an arbiter, which a cluster of two nodes may depend on"}, nil
	case errors.Is(err, fs.ErrNotExist):
		return nil, nil
	case err != nil:
		return nil, err
	}
	return nil, lock.Close()
}

func attachedDisks(node string) (uses []string, err error) {
	var host hostdisk.Host
	volumes, err := host.Volumes()
	for _, volume := range volumes {
		state, err := host.State(volume)
		if err != nil {
			return nil, err
		}
		if state.Map != "" {
			uses = append(uses, fmt.Sprintf("disk %s is attached: run %s, or for a managed filesystem %s", volume,
				advice.Run("disk detach %s", volume), advice.Run("fs host remove %s %s", volume, node)))
		}
	}
	return uses, err
}

// lastingSessions describes the connections of hosts to the storage worker that last for a second. A
// shorter connection is a probe, a discovery or a refused login.
func lastingSessions(ctx context.Context, cfg *config.Config) ([]string, error) {
	before, err := hostConnections(cfg)
	if err != nil || len(before) == 0 {
		return nil, err
	}
	select {
	case <-time.After(time.Second):
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	after, err := hostConnections(cfg)
	maps.DeleteFunc(after, func(inode uint64, _ string) bool { return before[inode] == "" })
	return slices.Compact(slices.Sorted(maps.Values(after))), err
}

// These are states of a socket in /proc/net/tcp.
const (
	tcpEstablished = 1
	tcpListen      = 10
)

// hostConnections describes the connections that the storage worker has accepted on any port but that of
// the replication, by inode. It reads them from the kernel, because the API lists sessions only with a quorum.
func hostConnections(cfg *config.Config) (map[uint64]string, error) {
	worker, err := ipc.ReadPID(ipc.PIDFile(cfg.RunDir, string(ipc.Storage)))
	if err != nil || !worker.Alive() {
		return nil, nil //nolint:nilerr // without a pid file, no worker runs
	}
	sockets, err := socketsOf(worker.PID)
	if err != nil && worker.Alive() {
		return nil, fmt.Errorf("list the connections of the storage worker: %w", err)
	}
	replication := cfg.ReplicaAddr()
	if _, running, known := ipc.RunningListen(cfg.RunDir, ipc.Storage); known {
		replication = running.Replica
	}
	portals := map[uint64]bool{}
	for _, s := range sockets {
		if s.St == tcpListen && !strings.HasSuffix(replication, ":"+strconv.FormatUint(s.LocalPort, 10)) {
			portals[s.LocalPort] = true
		}
	}
	found := map[uint64]string{}
	for _, s := range sockets {
		if s.St == tcpEstablished && portals[s.LocalPort] {
			found[s.Inode] = fmt.Sprintf("the host at %s has a session at %s", s.RemAddr,
				net.JoinHostPort(s.LocalAddr.String(), strconv.FormatUint(s.LocalPort, 10)))
		}
	}
	return found, nil
}

// socketsOf returns the TCP sockets that a process has open.
func socketsOf(pid int) (own procfs.NetTCP, err error) {
	process, err := procfs.NewProc(pid)
	if err != nil {
		return nil, err
	}
	targets, err := process.FileDescriptorTargets()
	if err != nil {
		return nil, err
	}
	open := map[string]bool{}
	for _, target := range targets {
		open[target] = true
	}
	namespace, err := procfs.NewFS(filepath.Join(procfs.DefaultMountPoint, strconv.Itoa(pid)))
	if err != nil {
		return nil, err
	}
	//nolint:staticcheck // the advised netlink query sees only the caller's network namespace
	for _, read := range []func() (procfs.NetTCP, error){namespace.NetTCP, namespace.NetTCP6} {
		all, err := read()
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // IPv6 may be disabled
			return nil, err
		}
		for _, s := range all {
			if open[fmt.Sprintf("socket:[%d]", s.Inode)] {
				own = append(own, s)
			}
		}
	}
	return own, nil
}
