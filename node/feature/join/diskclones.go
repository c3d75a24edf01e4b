package join

import (
	"context"
	"fmt"
	"strings"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// In this file a "clone" is a second machine that was started from a copy of a member's disk. It
// can be detected only while both machines send requests. Once the member is silent, no leader may
// mistake the clone, or a later boot of the clone's machine, for a reboot of the member. The
// cluster state therefore has a setting for each member that has a clone, for as long as the clone
// exists.

// cloneKeyPrefix is the prefix of the setting's key. The node name follows it.
const cloneKeyPrefix = "node.copy."

// cloneRecord is the value of the setting: the member's incarnation in which the clone was seen,
// and the clone's boot ID.
type cloneRecord struct {
	incarnation uint64
	boot        string
}

func (c cloneRecord) String() string { return fmt.Sprintf("%d %s", c.incarnation, c.boot) }

func (jo *Joins) cloneSetting(node string) (x settings.Value) {
	jo.Cluster().Read(func(v machines.View) { x, _ = v.Settings.Get(cloneKeyPrefix + node) })
	return x
}

// knownClone returns the boot ID of the clone that ran concurrently with a member, or "" if there
// was none.
func (jo *Joins) knownClone(rec *members.Record) string {
	var c cloneRecord
	_, err := fmt.Sscan(jo.cloneSetting(rec.Name).Value, &c.incarnation, &c.boot)
	if err != nil || c.incarnation != rec.Incarnation {
		return ""
	}
	return c.boot
}

// recordClone records in the cluster state that the kernel boot runs concurrently with a member. A
// failure is retried with the clone's next request. The clone is refused in any case while the
// member keeps renewing its lease.
func (jo *Joins) recordClone(ctx context.Context, rec *members.Record, boot string) {
	if !rec.Active() || jo.knownClone(rec) == boot {
		return
	}
	c := cloneRecord{rec.Incarnation, boot}
	_, err := jo.Apply(ctx,
		settings.Set{Key: cloneKeyPrefix + rec.Name, Value: c.String(), Version: jo.cloneSetting(rec.Name).Version})
	if err != nil {
		jo.Log.Warn("cannot record that a node has a clone", zap.String("peer", rec.Name), zap.Error(err))
	}
}

// refuseClone is called when the admitted kernel of rec is silent and another kernel requests
// admission under its name. It returns an error if that kernel may be running on the machine of a
// clone (SAFETY §3.16). The argument newcomer describes the requests received from that kernel.
func (jo *Joins) refuseClone(rec *members.Record, boot string, newcomer bootActivity, isClone bool, at string) error {
	known := jo.knownClone(rec)
	if !rec.Active() && rec.Status != members.Evicted || known == "" && !isClone {
		return nil
	}
	next := "power off the unresponsive machine, then run " + advice.Run("fence_manual %s", rec.Name)
	if isClone || known == boot {
		return api.Errorf(api.CodeExists, next,
			"two machines were running as node %s, and the original at %s no longer responds; this machine is the clone, "+
				"so it cannot confirm that the original has stopped writing",
			rec.Name, at)
	}

	ttl := jo.Config.Times().TTL
	switch now := jo.Clock.Now(); {
	case jo.adm.last(rec.Name, known) > newcomer.first.Add(ttl/2): // the leader may read requests late
		return nil // the clone is still running, so the original machine has rebooted
	case now.Sub(newcomer.first) < 2*ttl:
		return api.Errorf(api.CodeTimeout, "",
			"%s has a clone; waiting to find out whether the original or the clone has rebooted", rec.Name)
	}
	return api.Errorf(api.CodeExists, next,
		"two machines were running as node %s, the original at %s and a clone, and both stopped responding; "+
			"it is unknown which one "+
			"has rebooted, and the other one may still be writing",
		rec.Name, at)
}

// last returns when the kernel boot last sent a request under the name of node, or 0 if it has not
// done so recently.
func (a *admissions) last(node, boot string) env.Boot {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.boots[node][boot].last
}

// forgetDiskClones is the leader task that deletes the records of clones that were switched off
// while their member kept running, and the records of nodes that have a new incarnation.
func (jo *Joins) forgetDiskClones(ctx context.Context) {
	over := map[string]uint64{} // versions by key
	jo.Cluster().Read(func(v machines.View) {
		s := v.Settings.State()
		for _, key := range s.Keys() {
			node, ok := strings.CutPrefix(key, cloneKeyPrefix)
			if !ok {
				continue
			}
			var c cloneRecord
			_, err := fmt.Sscan(s.Values[key].Value, &c.incarnation, &c.boot)
			rec, known := v.Members.Get(node)
			if err != nil || !known || rec.Incarnation != c.incarnation || jo.outlived(localnode.MemberOf(&rec), c.boot) {
				over[key] = s.Values[key].Version
			}
		}
	})
	for key, version := range over {
		if _, err := jo.Apply(ctx, settings.Delete{Key: key, Version: version}); err != nil && ctx.Err() == nil {
			jo.Log.Warn("cannot delete the record of a node's clone", zap.String("setting", key), zap.Error(err))
		}
	}
}

// outlived reports whether a member is renewing its lease while its clone has been silent for
// longer than bootRetention.
func (jo *Joins) outlived(rec detect.Member, boot string) bool {
	left, renewed := jo.Table.Left(rec)
	return renewed && left > 0 && jo.Table.TimeAsLeader() > bootRetention &&
		jo.Clock.Now().Sub(jo.adm.last(rec.Node, boot)) > bootRetention
}
