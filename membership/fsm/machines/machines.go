// Package machines assembles the cluster's sub-machines into one FSM and provides typed, consistent
// reads of them. raftlog applies entries to this FSM, and node/ reads from it. A new sub-machine
// must be registered here.
package machines

import (
	"fmt"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/pr"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// Format is the highest cluster format that this binary supports. Members report it, and
// settings.Activate raises the cluster to it.
//
// The features of a format are used only once the format is active. A feature can be a new command
// (fsm.Kind.Since), a new field of an existing command (fsm.Kind.Later), a snapshot section
// (fsm.Sectioned) or a rule in Apply (members.Machine.Format). Formats 1 to 4 are released and
// must never change.
const Format uint32 = clusterformat.Newest

// Cluster is the cluster's state: the FSM and its typed sub-machines.
type Cluster struct {
	*fsm.FSM
	v View
}

// View gives access to the sub-machines at one applied index. Their read methods return copies. The
// View itself is valid only inside the function that received it.
type View struct {
	Index    uint64
	Members  *members.Machine
	Fencing  *fencing.Machine
	Storage  *storage.Machine
	PR       *pr.Machine
	Locks    *lockspace.Machine
	Services *service.Machine
	Settings *settings.Machine
	Access   *access.Machine
}

// New returns an empty cluster state.
func New(log *zap.Logger) (*Cluster, error) {
	fe := fencing.New()
	me := members.New(fe)
	st := storage.New(me)
	se := settings.New(me)
	re := pr.New()
	lo := lockspace.New(me, fe)
	sv := service.New(me)
	ac := access.New(st)
	st.BindTenants(ac)
	st.BindUsers(volumeUsers{sv, se})
	fe.Connect(me)
	me.Connect(se, fe, st, re, lo, sv, se) // list every sub-machine with per-node state or secrets here
	st.Bind(re)
	re.Bind(st)
	f, err := fsm.New(log, me, fe, st, re, lo, sv, se, ac)
	if err != nil {
		return nil, fmt.Errorf("assemble state machines: %w", err)
	}
	return &Cluster{FSM: f,
		v: View{Members: me, Fencing: fe, Storage: st, PR: re, Locks: lo, Services: sv, Settings: se, Access: ac}}, nil
}

// Read calls fn and prevents changes to the state until fn returns. fn must be short, must not call
// c, and may keep only the values that the sub-machines' read methods return.
func (c *Cluster) Read(fn func(View)) {
	c.View(func(applied uint64) {
		v := c.v
		v.Index = applied
		fn(v)
	})
}

// Formats returns the active cluster format and the lowest format that any of the voters reported.
func (c *Cluster) Formats(voters []string) (active, lowest uint32) {
	c.Read(func(v View) { active, lowest = v.Settings.Format(), v.Members.Formats(voters) })
	return active, lowest
}
