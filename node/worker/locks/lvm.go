package locks

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/storeurl"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	machine "github.com/blockhouse-san/blockhouse/node/kernelstate"
)

// lvm serves locks from Blockhouse's own lock manager to the commands that modify volume groups.
// While lvm.conf enables it, lvm serves the distribution's LVM2. Otherwise it serves only
// Blockhouse's own commands, on a private socket.
type lvm struct {
	w       *worker
	foreign *foreignDisks
	cfg     config.Config
	log     *zap.Logger
}

// confEvery is the interval at which lvm.conf is checked.
const confEvery = time.Second

// run serves locks until ctx is done.
func (l *lvm) run(ctx context.Context) {
	s, err := l.w.awaitMembership(ctx, l.w.changes())
	if err != nil {
		return
	}
	o := lockd.Options{
		DLM: filepath.Join(l.cfg.RunDir, dlm.SocketName), Node: s.Node, Cluster: s.Cluster,
		State: filepath.Join(l.cfg.DataDir, machine.GroupsFile), Uses: l.uses, Active: machine.ActiveIn, Log: l.log,
		Inactive: inactive, MayShare: l.mayShare, Moving: l.moving, Refresh: l.refresh,
	}

	failed := ""
	for ctx.Err() == nil {
		lvm2 := machine.LVMLocksEnabled()
		o.Socket, o.PidFile = filepath.Join(l.cfg.RunDir, lockd.OwnSocket), ""
		if lvm2 {
			o.Socket = lockd.SocketPath(os.Getenv)
		}
		if o.Socket != lockd.Socket {
			o.PidFile = o.Socket + ".pid" // this is not the host's own LVM2 installation
		}
		err := l.serve(ctx, o, lvm2)
		switch {
		case err == nil:
			failed = ""
			continue
		case failed == "": // the previous worker may still be exiting
			failed = " "
		case failed != err.Error():
			failed = err.Error()
			l.log.Error("cannot provide cluster locks for volume groups", zap.Error(err))
		}
		select {
		case <-time.After(confEvery):
		case <-ctx.Done():
		}
	}
}

// serve serves locks until the setting for LVM2 in lvm.conf changes.
func (l *lvm) serve(ctx context.Context, o lockd.Options, lvm2 bool) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if lvm2 {
		defer l.nameProcess("lvmlockd")()
	}
	ended := make(chan error, 1)
	go func() { ended <- lockd.Run(ctx, o) }()
	t := time.NewTicker(confEvery)
	defer t.Stop()
	for {
		select {
		case <-t.C:
			if machine.LVMLocksEnabled() != lvm2 {
				cancel()
			}
		case err := <-ended:
			return err
		}
	}
}

// nameProcess changes the name of this process until restore is called. The resource agent
// LVM-activate refuses to start a shared group unless pgrep finds a process called lvmlockd.
func (l *lvm) nameProcess(name string) (restore func()) {
	const comm = "/proc/self/comm"
	old, err := os.ReadFile(comm)
	if err == nil {
		err = os.WriteFile(comm, []byte(name), 0)
	}
	if err != nil {
		l.log.Warn("cannot rename the locks worker process; the LVM-activate resource agent will not find it",
			zap.Error(err))
		return func() {}
	}
	return func() { _ = os.WriteFile(comm, bytes.TrimSpace(old), 0) } // the same write has succeeded before
}

// inactive implements lockd.Options.Inactive.
func inactive(uuid string) bool {
	active, known := groups.Active()
	return known && active[strings.ReplaceAll(uuid, "-", "")] == ""
}

// mayShare implements lockd.Options.MayShare. A LUN on a volume of a local group holds no cluster
// lock, so another host could activate that volume as soon as the group is shared.
func (l *lvm) mayShare(ctx context.Context, group string) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	c := api.Dial(l.cfg.Socket())
	defer c.Close()
	volumes, err := api.Call(ctx, c, api.RouteListVolumes, api.VolumeQuery{})
	if err != nil {
		return fmt.Errorf("list the volumes of the cluster: %w", err)
	}
	for _, v := range volumes.Items {
		if u, err := storeurl.Parse(v.Store); err == nil && u.Base().Group == group {
			return fmt.Errorf("cluster volume %s uses the backing store %s; "+
				"delete that volume first (its data is kept)", v.Name, v.Store)
		}
	}
	return nil
}

// refresh implements lockd.Options.Refresh.
func (l *lvm) refresh(ctx context.Context, volume string, hosts []string) error {
	c := api.Dial(l.cfg.Socket())
	defer c.Close()
	_, err := api.Call(ctx, c, ipc.RouteRefreshHosts, ipc.RefreshRequest{Volume: volume, Hosts: hosts})
	return err
}
