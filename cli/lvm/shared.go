package lvm

import (
	"fmt"
	"path/filepath"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/clvm/lvmap"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// withClusterLocks runs a command with the locks for shared groups from this host's clusterd,
// unless the App has its own Locker.
func (r *run) withClusterLocks(do func(*run) error) error {
	if r.Locker == nil {
		r.cluster = r.clusterLocks()
		defer r.cluster.Close()
		r.host.Locker = r.cluster
	}
	return do(r)
}

// shareNew configures a new group as a shared group of this cluster.
func (r *run) shareNew(g *meta.Group) error {
	if r.has("systemid") {
		return usagef("--systemid cannot be used for a shared volume group, which has no single owner")
	}
	if r.cluster == nil {
		return groups.ErrShared
	}
	of, err := r.cluster.Found(r.ctx, g.Name)
	if err != nil {
		return fmt.Errorf("set up cluster locking for the new volume group %s: %w", g.Name, err)
	}
	g.LockType, g.LockArgs = of.Type, of.Args
	return nil
}

// startNew starts the lockspace of a newly created group on this host, if LVM2 is configured for
// lvmlockd and would require that next. Blockhouse's own commands do not need a started lockspace.
func (r *run) startNew(name string, id ondisk.ID) error {
	if !r.cluster.Required {
		return nil
	}
	r.printf("VG %s starting dlm lockspace", name)
	if err := r.cluster.Start(r.ctx, name, id.String()); err != nil {
		return fmt.Errorf("the volume group was created, but its lockspace could not be started on this host: %w\n"+
			"next: %s", err, advice.Shell("vgchange --lockstart %s", name))
	}
	return nil
}

// clusterLocks returns a Locker that adds the cluster locks to the local ones.
func (r *run) clusterLocks() *lockd.Locker {
	return &lockd.Locker{
		Machine:  r.host.Locker,
		Sockets:  []string{lockd.SocketPath(r.Env), filepath.Join(r.runDir(), lockd.OwnSocket)},
		Shared:   func() (map[string]lockd.SharedGroup, error) { return lvmap.SharedGroups(r.host) },
		Required: r.conf.Bool("global/use_lvmlockd", false),
		Command:  r.face.Name,
		Alone:    r.face.Name == "vgremove" || r.face.Name == "vgrename",
	}
}
