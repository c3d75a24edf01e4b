package control

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/addrbook"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
	"github.com/blockhouse-san/blockhouse/node/feature/clustersave"
	"github.com/blockhouse-san/blockhouse/node/feature/migration"
)

// restoreNode adapts a Daemon to the clustersave.Node interface.
type restoreNode struct{ d *Daemon }

func (n restoreNode) Advertised(was string) (members.Addresses, string) {
	locals, _ := addrbook.ReadLocals() // without the list, the node keeps the address was
	host, warning := n.d.restoredHost(locals, was)
	return n.d.advertised(identity.Identity{Host: host}), warning
}

func (n restoreNode) Install(in clustersave.Installation) error { return n.d.install(in) }

func (n restoreNode) AwaitLease(ctx context.Context, msg string) (api.Done, error) {
	return n.d.firstLease(ctx, n.d.member(), msg)
}

func (n restoreNode) AwaitForced(ctx context.Context, life uint64, p api.ForcePlan) (api.Done, error) {
	return n.d.awaitForced(ctx, life, p)
}

func (d *Daemon) restorer() *clustersave.Restorer {
	return &clustersave.Restorer{Config: d.cfg, Clock: d.clock, Log: d.log, Standing: d.standing, Node: restoreNode{d}}
}

// install makes this node a member of a saved cluster and opens the member.
func (d *Daemon) install(in clustersave.Installation) error {
	if err := d.clearForRestore(in.SaveKeys); err != nil {
		return err
	}
	// Save the quorum state before the Raft log, because a log with one voter must never be opened
	// in the old cluster incarnation.
	if err := d.standing.Update(func(x *voters.QuorumState) { *x = in.Standing }); err != nil {
		return err
	}
	if err := d.resetWorkers(); err != nil {
		return err
	}
	// An interrupted restore leaves a node without a log, on which the command can be repeated.
	if err := in.Identity.Save(d.cfg.DataDir); err != nil {
		return err
	}
	if in.State != nil {
		if err := d.allowMigration(in); err != nil {
			return err
		}
		if err := raftlog.Seed(d.logConfig(in.Identity), in.State, in.Index); err != nil {
			return err
		}
	}
	return d.open(in.Identity)
}

// allowMigration lets this node migrate a saved cluster of an older release, also after a restart. The
// restore has established that no other member runs with a Raft log, and the file is the copy of the state.
func (d *Daemon) allowMigration(in clustersave.Installation) error {
	d.start, d.mayMigrate = migration.Report{}, in.Format < clusterformat.Oldest
	if !d.mayMigrate {
		return nil
	}
	d.start.Required = clusterformat.Migration
	for _, p := range in.Identity.Peers {
		d.start.Stopped = append(d.start.Stopped, p.Name)
	}
	return migration.SaveStopped(d.cfg.DataDir, d.start.Stopped, d.incarnation)
}

// clearForRestore closes the member, if there is one, and removes its state from data_dir. If
// saveKeys is not nil, it replaces the keys too.
func (d *Daemon) clearForRestore(saveKeys func(dir string) error) error {
	if saveKeys != nil {
		if err := errors.Join(d.discardMembership(), d.clearLeftovers()); err != nil {
			return err
		}
		return saveKeys(pkiDir(d.cfg))
	}

	// The keys on disk stay, because the file may not have them.
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.closeMember(); err != nil {
		return err
	}
	for _, name := range clusterFiles {
		if name == "pki" || name == "standing.json" {
			continue
		}
		if err := os.RemoveAll(filepath.Join(d.cfg.DataDir, name)); err != nil {
			return fmt.Errorf("remove the remaining files of the lost Raft log: %w", err)
		}
	}
	return nil
}
