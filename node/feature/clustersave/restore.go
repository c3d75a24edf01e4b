package clustersave

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/fence/manual"
	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
	"github.com/blockhouse-san/blockhouse/node/feature/quorum"
)

// A cluster that has lost every Raft log is restored from a saved file on one of its nodes. The
// result is the same cluster in a later incarnation, as after a forced quorum, and the same rules
// hold (docs/design/rollback.md).

// surveyTime is how long the other nodes have to respond before a restore.
const surveyTime = 3 * time.Second

// Node is the view that a Restorer has of the control process in which it runs.
type Node interface {
	// Advertised returns the addresses that this node will have. It stays on the network of its former address
	// was, if it can. Otherwise it also returns a warning.
	Advertised(was string) (_ members.Addresses, warning string)
	// Install replaces this node's cluster state on disk and opens the member.
	Install(in Installation) error
	// AwaitLease waits until this node holds a lease, and returns a response with the message msg.
	AwaitLease(ctx context.Context, msg string) (api.Done, error)
	// AwaitForced waits until this node is the leader in the cluster incarnation life.
	AwaitForced(ctx context.Context, life uint64, p api.ForcePlan) (api.Done, error)
}

// Installation is the state with which a node becomes a member of a saved cluster.
type Installation struct {
	Identity identity.Identity
	Standing voters.QuorumState
	// SaveKeys stores new keys in the empty directory dir. It is nil if the node keeps its keys.
	SaveKeys func(dir string) error
	// State is the cluster state with which a new Raft log starts, with this node as its only
	// voter. If State is nil, the node receives the log from the other nodes.
	State []byte
	// Index is the Raft log index of State.
	Index uint64
	// Format is the cluster format of State.
	Format uint32
}

// Restorer restores a cluster from a backup file. It also works on a node that is not a member.
type Restorer struct {
	Config   config.Config
	Clock    env.Clock
	Log      *zap.Logger
	Standing *voters.File
	Node     Node
}

// restorePlan is what a restore would do now.
type restorePlan struct {
	api.RestorePlan
	// life is the incarnation of the running cluster, or else the highest known incarnation.
	life uint64
	// keys are the keys that this node will use.
	keys *keySet
}

// addresses returns the addresses that this node has after the restore, and a note for the response.
func (re *Restorer) addresses(s *backupFile) (_ members.Addresses, note string) {
	was := localnode.WithoutPort(s.me.Addresses.API)
	if s.own != nil {
		was = cmp.Or(s.own.Host, was)
	}
	own, warning := re.Node.Advertised(was)
	if warning != "" {
		note = "; " + warning
	}
	return own, note
}

// survey queries the other nodes for their history, using one generation of the keys.
func (re *Restorer) survey(ctx context.Context, s *backupFile, k *keySet) map[string]quorum.Answer {
	ctx, cancel := context.WithTimeout(ctx, surveyTime)
	defer cancel()
	probe := &quorum.Prober{Files: k.files, Now: re.Clock.Wall}
	defer probe.Close()
	ask := slices.Clone(s.others)
	own, _ := re.addresses(s)
	if old := s.me.Addresses.API; s.own == nil && old != own.API {
		ask = append(ask, localnode.Peer{Name: s.me.Name, API: old}) // the machine that this one replaces
	}
	return probe.Ask(ctx, ask)
}

// planRestore finds out whether the cluster is lost, and which nodes have to be confirmed as off.
func (re *Restorer) planRestore(ctx context.Context, s *backupFile) (restorePlan, error) {
	p := restorePlan{life: max(s.Life, re.Standing.Get().Incarnation), keys: s.keys, RestorePlan: api.RestorePlan{
		Cluster: s.Cluster, Saved: s.Saved, Blank: s.own == nil, OwnKeys: s.keys != s.fileKeys,
		ForcePlan: api.ForcePlan{APIVersion: api.Version, Node: s.me.Name, Lost: []string{}, Survivors: []string{}}}}
	answers := re.survey(ctx, s, s.keys)
	if _, runs := answers[s.me.Name]; runs {
		return p, api.Errorf(api.CodeExists, "power off that machine, or give this node another name and run clusteradm join",
			"another machine is still running as node %s at %s", s.me.Name, answers[s.me.Name].At.API)
	}
	a, lives := quoratePeer(answers)
	if !lives && p.OwnKeys { // another node may have restored the cluster with the keys of the file
		if a, lives = quoratePeer(re.survey(ctx, s, s.fileKeys)); lives {
			p.keys, p.OwnKeys = s.fileKeys, false
		}
	}
	if lives {
		p.Lives, p.life = a.ID.Name, a.Life
		p.Survivors = slices.Sorted(maps.Keys(answers))
		return p, re.refuseReplaced(ctx, s, p.keys, a)
	}

	for _, node := range slices.Sorted(maps.Keys(answers)) {
		a := answers[node]
		if err := re.refuseRestore(ctx, s, a); err != nil {
			return p, err
		}
		if a.NewKeys {
			p.NewerKeys = append(p.NewerKeys, node)
		} else {
			p.Survivors = append(p.Survivors, node)
		}
		p.life = max(p.life, a.Life)
	}
	for _, o := range s.others {
		if _, ok := answers[o.Name]; !ok {
			p.Lost = append(p.Lost, o.Name)
		}
	}
	slices.Sort(p.Lost)
	s.state.Read(func(v machines.View) {
		p.Reserved, p.HostDisks = voters.HostAccess(v)
		if voters.Setting(v, voters.ArbiterSetting).Value != "" {
			p.Warning = "the arbiter setting is not restored: run clusteradm quorum two-node again when both nodes are back"
		}
	})
	return p, nil
}

// quoratePeer returns the response of a node that has a quorum under the keys with which it was
// queried.
func quoratePeer(answers map[string]quorum.Answer) (quorum.Answer, bool) {
	for _, node := range slices.Sorted(maps.Keys(answers)) {
		if a := answers[node]; a.Quorate && !a.NewKeys {
			return a, true
		}
	}
	return quorum.Answer{}, false
}

// refuseRestore returns an error if the answer of another node shows that the cluster is not lost.
// A refusal counts as such an answer (SAFETY §6.15).
func (re *Restorer) refuseRestore(ctx context.Context, s *backupFile, a quorum.Answer) error {
	node := a.ID.Name
	switch {
	case a.Refusal != nil:
		return api.Errorf(api.CodeRefused, "clusteradm status, on "+node+"; to restore without that node, power it off first",
			"%s is running at %s but does not report its state, so the cluster may still be running there: %v", node,
			a.At.API, a.Refusal)
	case a.Index == 0:
		return nil
	case s.wasRemoved(a.ID):
		return api.Errorf(api.CodeRefused, "power off "+node+", then run the same command",
			"%s was removed from the cluster, but is still running with its old Raft log", node)
	case a.NewKeys:
		return api.Errorf(api.CodeExists, joinAgain(node, s.me.Name),
			"restore is not needed: %s still has the cluster's Raft log, and its keys are newer than those in the "+
				"backup file", node)
	}
	if err := re.refuseReplaced(ctx, s, s.keys, a); err != nil {
		return err
	}
	return api.Errorf(api.CodeRefused,
		"clusteradm cluster recover, on "+node+"; if its Raft log is older than the backup file, power it off instead",
		"%s still has the cluster's Raft log, which may be newer than the backup file", node)
}

// refuseReplaced returns an error if a node that has the Raft log would not accept this machine as
// a member.
func (re *Restorer) refuseReplaced(ctx context.Context, s *backupFile, k *keySet, a quorum.Answer) error {
	ctx, cancel := context.WithTimeout(ctx, surveyTime)
	defer cancel()
	c := api.DialTLSWith(a.At.API, k.files.ClientTLS(re.Clock.Wall, pki.Want{Role: pki.Node, Name: a.ID.Name}),
		a.At.ConnectAPI)
	defer c.Close()
	c.SetHeader(httpapi.Forwarded, s.me.Name)
	c.SetHeader(httpapi.Life, fmt.Sprint(a.Life))
	// Use a very high incarnation, because the peer's record of this node may be newer than the
	// file.
	c.SetHeader(httpapi.Incarnation, fmt.Sprint(uint64(1)<<62))
	if _, err := api.Call(ctx, c, api.RouteGetQuorum, api.None{}); err == nil || api.AsError(err).Code != api.CodeDenied {
		return nil
	}
	return api.Errorf(api.CodeExists, joinAgain(a.ID.Name, s.me.Name),
		"restore is not needed: %s still has the cluster's Raft log, and does not accept this machine as node %s",
		a.ID.Name, s.me.Name)
}

func joinAgain(member, me string) string {
	return "clusteradm status, on " + member + "; once that node has a quorum, run " + advice.Run("node replace %s", me) +
		" there, and " + advice.Run("join %s", member) + " here"
}

// prepare opens the file of a request, and plans its restore.
func (re *Restorer) prepare(ctx context.Context, q api.Restore) (s *backupFile, p restorePlan, err error) {
	if s, err = re.openFile(q); err != nil {
		return nil, p, err
	}
	p, err = re.planRestore(ctx, s)
	return s, p, err
}

// Plan returns what Restore would do now.
func (re *Restorer) Plan(ctx context.Context, _ api.Principal, q api.Restore) (api.RestorePlan, error) {
	_, p, err := re.prepare(ctx, q)
	return p.RestorePlan, err
}

// Restore restores the cluster from a backup file, or rejoins this node to the cluster if that is
// still running. Nothing on this node changes until every check has passed.
func (re *Restorer) Restore(ctx context.Context, _ api.Principal, q api.Restore) (api.Done, error) {
	s, p, err := re.prepare(ctx, q)
	if err != nil {
		return api.Done{}, err
	}
	_, note := re.addresses(s)
	if p.Lives != "" {
		if err := re.install(s, p.keys, voters.QuorumState{State: race.State{Incarnation: p.life}}, nil); err != nil {
			return api.Done{}, err
		}
		return re.Node.AwaitLease(ctx,
			"cluster "+s.Cluster+" is already running on "+p.Lives+
				"; this node has rejoined it, so the backup was not needed"+checkMethods(s)+note)
	}
	if err := confirmRestore(&q, &p.RestorePlan); err != nil {
		return api.Done{}, err
	}

	now := re.Clock.Wall().UTC()
	st := voters.QuorumState{State: race.State{Incarnation: voters.RollbackIncarnation(p.life, now)}, Since: now}
	for _, n := range p.Lost {
		st.Evict = append(st.Evict, voters.PendingEviction{Node: n,
			Reason: cmp.Or(q.Reason, "the cluster was restored from a backup"), Operator: q.Operator})
	}
	state, err := s.rollBack(q.RollbackOptions, now)
	if err != nil {
		return api.Done{}, err
	}
	if err := re.install(s, p.keys, st, state); err != nil {
		return api.Done{}, err
	}
	re.Log.Warn("cluster restored from a backup file", zap.String("cluster", s.Cluster), zap.Time("saved", s.Saved),
		zap.Uint64("life", st.Incarnation), zap.Strings("lost", p.Lost), zap.String("operator", q.Operator))
	done, err := re.Node.AwaitForced(ctx, st.Incarnation, p.ForcePlan)
	if err != nil {
		return api.Done{}, err
	}
	done.Message = fmt.Sprintf("cluster %s restored from the backup of %s", s.Cluster, s.Saved.Format(time.DateTime)+"Z")
	if len(s.others) > 0 {
		done.Message += "; the other nodes rejoin when clusterd starts on them; " +
			"on a node that has also lost its data_dir, run the same command"
	}
	done.Message += checkMethods(s) + note
	return done, nil
}

// confirmRestore returns an error unless the request confirms every risk of the plan.
func confirmRestore(q *api.Restore, p *api.RestorePlan) error {
	slices.Sort(q.Lost)
	switch word := p.Confirmation(); {
	case !slices.Equal(q.Lost, p.Lost):
		return api.Errorf(api.CodeConflict, "clusteradm cluster recover FILE",
			"the list of unreachable nodes has changed and is now: %s", p.Names())
	case word != "" && q.Confirm != manual.Word && q.Confirm != word:
		return api.Errorf(api.CodeRefused, advice.Run("cluster recover FILE --yes-i-reset-them %s", word),
			"confirm with the word %s or the names of the lost nodes: if one of them is still serving the old "+
				"volumes, their data will be corrupted", manual.Word)
	case len(p.Reserved) > 0 && q.Confirm == "" && q.Reservations == "":
		return api.Errorf(api.CodeRefused,
			"repeat the command with --reservations revoke, or with --reservations keep if no host was fenced since the backup",
			"the persistent reservations of %s date from the backup, so a host that was fenced since then could write again",
			strings.Join(p.Reserved, ", "))
	case q.Operator == "":
		return api.Errorf(api.CodeUsage, "",
			"the request has no operator: a name is required to record who confirmed the action")
	}
	return nil
}

// checkMethods returns a reminder if this node has fence methods and its certificate differs from
// the one at the time of the backup. Only the operator knows whether the hardware is the same.
func checkMethods(s *backupFile) (reminder string) {
	s.state.Read(func(v machines.View) {
		if s.keys.files.ID.Key != s.me.Key && (s.own == nil || s.me.Key != "") && len(v.Fencing.Ways(s.me.Name).Ways) > 0 {
			reminder = "; if this is not the same hardware as the original " + s.me.Name +
				", its fence methods are wrong: run " + advice.Run("fence method set %s", s.me.Name)
		}
	})
	return reminder
}

// install makes this node a member of the saved cluster. See Installation for st and state.
func (re *Restorer) install(s *backupFile, k *keySet, st voters.QuorumState, state []byte) error {
	own, _ := re.addresses(s)
	id := identity.Identity{Cluster: s.Cluster, UUID: s.UUID, Node: s.me.Name, Incarnation: s.me.Incarnation,
		GossipKey: k.gossip, ClusterKey: k.sealing, Peers: s.others, Host: localnode.WithoutPort(own.API)}
	if s.own != nil {
		id.Incarnation, id.Signers = max(id.Incarnation, s.own.Incarnation), s.own.Signers
	}
	in := Installation{Identity: id, Standing: st, State: state, Index: s.state.Index()}
	in.Format, _ = s.state.Formats(nil)
	if k.cert != nil {
		in.SaveKeys = k.save
	}
	return re.Node.Install(in)
}
