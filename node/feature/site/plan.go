package site

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/internal/shareddisk/fsrecord"
	"github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
	"github.com/blockhouse-san/blockhouse/node/feature/volumerecovery"
)

// state is a copy of those parts of a cluster's state that a plan reads.
type state struct {
	members  *members.State
	devices  []fencing.Device
	methods  []fencing.Ways
	storage  *storage.State
	services *service.State
	settings *settings.State
	access   access.State
}

func readState(c *machines.Cluster) (s state) {
	c.Read(func(v machines.View) {
		s = state{v.Members.State(), v.Fencing.Devices(), v.Fencing.AllWays(), v.Storage.State(),
			v.Services.State(), v.Settings.State(), v.Access.State()}
	})
	return s
}

// planner builds the record and the actions of a recovery. It has no side effects.
type planner struct {
	record
	actions map[string]action

	request    api.SiteRecover
	lost, here state
	key        seal.Key // opens the secrets of the lost cluster
	catalog    repo.Catalog
	replicas   []volumerecovery.Lost // the unrecorded volumes on the nodes of this cluster
	now        time.Time
	earlier    map[string]*item // the items of the last recovery, by key

	// searched has a backup of each volume for which the plan has looked beyond the newest backup. The plan is valid
	// only if the catalog has all backups of those volumes.
	searched []string

	states map[string]api.SiteItemState // of the items so far, by key
	nodes  map[string]string            // the new name of each lost node that has one
	// filesystems has the managed filesystems of the lost cluster, by name.
	filesystems map[string]fsrecord.Common
}

func newPlanner(q api.SiteRecover, lost, here state, earlier *record) *planner {
	p := &planner{request: q, lost: lost, here: here, earlier: earlier.byKey(), actions: map[string]action{},
		states: map[string]api.SiteItemState{}, nodes: map[string]string{}}
	p.Cluster, p.ClusterUUID, p.Repository = lost.members.Name, lost.members.UUID, q.Repository
	p.InUse = earlier.InUse
	if earlier.list(api.SiteDone) != "" {
		p.FirstSaved = cmp.Or(earlier.FirstSaved, earlier.Saved)
	}
	return p
}

func (p *planner) build() error {
	if err := cmp.Or(p.mapNodes(), p.checkUsedVolumes()); err != nil {
		return err
	}
	p.decode(fsrecord.Setting, &p.filesystems)
	for _, add := range []func(){
		p.addPlacement, p.addTenants, p.addVolumes, p.addHosts, p.addAccounts, p.addTargets, p.addFilesystems, p.addDisks, p.addServices, p.addShares,
		// The order of the confirmed items lets the schedules of services find them running.
		p.addAddresses, p.addServiceStarts, p.addSchedules, p.addReceivers, p.addISNS,
		p.addLeftOut,
	} {
		add()
	}
	if !p.FirstSaved.IsZero() && !p.FirstSaved.Equal(p.Saved) {
		p.Warnings = append(p.Warnings, "objects that an earlier run has recovered keep the configuration of "+when(p.FirstSaved)+
			"; to update all of them, recover into a new cluster")
	}
	if len(p.lost.storage.Targets) > 0 {
		p.Warnings = append(p.Warnings, "the recovered LUNs have the WWIDs of the originals, so no host may log in to both sites")
	}
	text, err := json.Marshal(p.record)
	p.Plan = fmt.Sprintf("%.8x", sha256.Sum256(text))
	return err
}

func newItem(kind, name string, needs ...string) item {
	return item{SiteItem: api.SiteItem{Kind: kind, Name: name, State: api.SitePending}, Needs: needs}
}

// newOutwardItem is like newItem for an item that could harm the original site.
func newOutwardItem(kind, name string, needs ...string) item {
	x := newItem(kind, name, needs...)
	x.State, x.Outward = api.SiteWaiting, true
	return x
}

// staysDone reports whether an earlier run has recovered an item, whose later changes by a user must be kept.
// Before the first confirmation, an item is also planned again if its saved definition has changed, or if an item
// that it needs is planned again.
func (p *planner) staysDone(x, old *item) bool {
	if old == nil || old.State != api.SiteDone || x.Kind == kindVolume || !p.InUse && old.Digest != x.Digest {
		return false
	}
	return !slices.ContainsFunc(x.Needs, func(key string) bool {
		if !p.InUse {
			return p.states[key] == api.SitePending || p.states[key] == api.SiteFailed
		}
		return x.Kind != kindService && strings.HasPrefix(key, keyOf(kindVolume, "")) && p.states[key] == api.SitePending
	})
}

// add appends an item to the plan.
func (p *planner) add(x item, a action) {
	if old := p.earlier[x.key()]; p.staysDone(&x, old) {
		x = *old
	}
	for _, key := range x.Needs {
		switch needed := p.states[key]; {
		case x.State == api.SiteDone || x.State == api.SiteLeftOut:
		case needed == api.SiteNoBackup:
			x.State, x.Why, x.Next = api.SiteLeftOut, "it needs "+key+", which has no backup", ""
		case needed == api.SiteLeftOut || needed == "":
			x.State, x.Why, x.Next = api.SiteLeftOut, "it needs "+key+", which is left out", ""
		case needed == api.SiteFailed && x.State == api.SitePending:
			x.fail(blockedBy(key), "")
		}
	}
	if x.State == api.SitePending || x.State == api.SiteWaiting {
		p.actions[x.key()] = a
	}
	p.states[x.key()] = x.State
	p.Items = append(p.Items, x)
}

func blockedBy(key string) string { return "it needs " + key + ", which is not recovered yet" }

// leaveOut names an object that is not recovered.
func (p *planner) leaveOut(kind, name, why, next string) {
	p.add(item{SiteItem: api.SiteItem{Kind: kind, Name: name, State: api.SiteLeftOut, Why: why, Next: next}}, action{})
}

// requestID returns the request ID with which every recovery of a cluster creates an object. It
// distinguishes that object from another one with the same name, and from one with an outdated definition.
func requestID(cluster string, x *item) string {
	return fmt.Sprintf("%s%.16x", requestPrefix, sha256.Sum256([]byte(cluster+"/"+x.key()+x.Digest)))
}

const requestPrefix = "site-"

// digestOf returns item.Digest for parts of the lost cluster's state. Secrets must be sealed, because the
// digest is not.
func digestOf(parts ...any) string {
	text, _ := json.Marshal(parts) // the state was decoded from JSON
	return fmt.Sprintf("%.8x", sha256.Sum256(text))
}

// checkExisting fails an item unless it has created the object with its name, which has the given request ID.
func (p *planner) checkExisting(x *item, request string) {
	if request == requestID(p.ClusterUUID, x) {
		return
	}
	why := "this cluster already has another " + x.Kind + " with this name"
	if strings.HasPrefix(request, requestPrefix) {
		why = "an earlier recovery, such as a drill, has created this " + x.Kind + " from a definition that may be outdated"
	}
	x.fail(why, "remove that "+x.Kind+", and "+repeatCommand)
}

// open decrypts a secret of the lost cluster. If that is impossible, it leaves the item out.
func (p *planner) open(x *item, owner string, sealed []byte) []byte {
	plain, err := p.key.Open(owner, sealed)
	if err != nil {
		unreadable(x, err)
	}
	return plain
}

func unreadable(x *item, err error) {
	x.State, x.Why = api.SiteLeftOut, "its saved form cannot be read: "+err.Error()
}

// decode reads a setting of the lost cluster, and reports whether it has a value. A setting that cannot be
// decoded is left out.
func (p *planner) decode(key string, into any) bool {
	v := p.lost.settings.Values[key]
	if v == nil || v.Value == "" {
		return false
	}
	err := json.Unmarshal([]byte(v.Value), into)
	if err != nil {
		p.leaveOut("setting", key, "its saved form cannot be read: "+err.Error(), "")
	}
	return err == nil
}

// keysWithPrefix returns the sorted keys of the lost cluster's settings that start with prefix.
func (p *planner) keysWithPrefix(prefix string) []string {
	return slices.DeleteFunc(p.lost.settings.Keys(), func(key string) bool { return !strings.HasPrefix(key, prefix) })
}

// mapNodes decides which node replaces each lost node.
func (p *planner) mapNodes() error {
	for _, m := range p.request.Nodes {
		switch {
		case p.lost.members.Members[m.Old] == nil:
			return api.Errorf(api.CodeNotFound, helpCommand, "node %.80q not found in the lost cluster, which had the nodes %s",
				m.Old, abridge(slices.Sorted(maps.Keys(p.lost.members.Members))))
		case p.here.members.Members[m.New] == nil:
			return api.Errorf(api.CodeNotFound, "clusteradm node list", "node %.80q not found", m.New)
		case p.nodes[m.Old] != "":
			return api.Errorf(api.CodeUsage, helpCommand, "node %s is mapped twice", m.Old)
		}
		p.nodes[m.Old] = m.New
	}
	for name := range p.lost.members.Members {
		taken := slices.ContainsFunc(p.request.Nodes, func(m api.SiteNode) bool { return m.Old == name || m.New == name })
		if !taken && p.here.members.Members[name] != nil {
			p.nodes[name] = name
		}
	}
	return nil
}

// newNodes returns the sorted replacements of some lost nodes, and notes the other nodes in x. With
// hostsOnly, a replacement needs the host role.
func (p *planner) newNodes(x *item, old []string, hostsOnly bool) (nodes []string) {
	var dropped []string
	for _, name := range old {
		if m := p.here.members.Members[p.nodes[name]]; m != nil && (m.Roles.Host || !hostsOnly) {
			nodes = append(nodes, m.Name)
		} else {
			dropped = append(dropped, name)
		}
	}
	nodes = slices.Compact(slices.Sorted(slices.Values(nodes)))
	switch {
	case len(dropped) == 0:
	case len(nodes) == 0:
		x.note("uses all nodes instead of " + abridge(dropped))
	default:
		x.note("uses only " + abridge(nodes) + ", because no node replaces " + abridge(dropped))
	}
	return nodes
}

// sorted iterates over a map in the order of its keys, so that the same input gives the same plan.
func sorted[K cmp.Ordered, V any](m map[K]V) iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		for _, key := range slices.Sorted(maps.Keys(m)) {
			if !yield(key, m[key]) {
				return
			}
		}
	}
}

func when(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05Z") }
