package lease

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// These are the frame types of the lease stream, which uses the framing of package ipc over mTLS.
// A member sends renew, and the leader responds with grant or deny. A lease expires TTL after the
// renewal was sent, measured on the member's own clock. So the protocol makes no assumption about
// two clocks except for their rates.
//
// A report has the same body as a renewal, but requests no lease and gets no response. It carries a change that
// cannot wait for the next renewal. Every renewal is a complete report too, so a node with a lease has always
// reported its replicas and sessions.
const (
	tRenew  ipc.Type = "renew"
	tReport ipc.Type = "report" // since clusterformat.SeparateReports
	tGrant  ipc.Type = "grant"
	tDeny   ipc.Type = "deny"
)

// Renewal requests a lease and reports the node's state.
type Renewal struct {
	Seq uint64 `json:"seq"`
	// Sent is the send time on the node's own clock. It is 0 from versions that used only one
	// stream.
	Sent        env.Boot `json:"sent,omitempty"`
	Node        string   `json:"node"`
	Incarnation uint64   `json:"incarnation"`
	BootID      string   `json:"boot_id"`
	Applied     uint64   `json:"applied"` // FSM index
	// Term is the node's current Raft term. Free is the time since the node last followed a leader
	// of an older term, or 0 if that is unknown (raftlog.Node.Contact).
	Term     uint64                `json:"term,omitempty"`
	Free     time.Duration         `json:"free_ns,omitempty"`
	Log      raftlog.Position      `json:"log,omitzero"` // end of its Raft log
	Format   uint32                `json:"format"`
	Workers  map[string]api.Worker `json:"workers,omitempty"`
	Volumes  []ipc.VolumeReport    `json:"volumes,omitempty"`
	Sessions []api.Session         `json:"sessions,omitempty"`
	// VolumeChanges and SessionChanges replace Volumes and Sessions on the wire. A Renewal that this
	// package hands to its callers always has Volumes and Sessions.
	VolumeChanges  *ipc.VolumeChanges  `json:"volume_changes,omitempty"`
	SessionChanges *ipc.SessionChanges `json:"session_changes,omitempty"`

	// Addresses are the node's current addresses.
	Addresses members.Addresses `json:"addresses,omitzero"`
	Space     int64             `json:"space,omitempty"` // free bytes for volume replicas
	Room      DiskSpace         `json:"room,omitzero"`
	Mounts    []string          `json:"mounts,omitempty"` // lock tables of the mounted shared GFS2 filesystems
	// Stay announces that no control process will renew the lease for a while (members.Extend).
	Stay bool `json:"stay,omitempty"`
	// Found holds the results of probing the nodes listed in Grant.Ask.
	Found     map[string]detect.Reach `json:"found,omitempty"`
	SelfFence api.SelfFence           `json:"self_fence"`
	// Unfence is the unfencing that the node must complete before it uses storage.
	Unfence Unfence `json:"unfence,omitzero"`
	// Unreached lists the ports of other nodes that this node cannot reach.
	Unreached []Unreached `json:"unreached,omitempty"`
	// FailedLinks lists the links to other nodes that do not work, in a cluster with two networks.
	FailedLinks []FailedLink `json:"failed_links,omitempty"`
	// Arbiter is the version of the arbiter setting that the node has on disk.
	Arbiter uint64 `json:"arbiter,omitempty"`
	Keys    Keys   `json:"keys,omitzero"`
	Clock   int64  `json:"clock,omitempty"` // the node's wall clock, in Unix seconds
	// Reports holds the node's reports for other features, by feature name (feature.Feature).
	Reports ipc.FeatureReports `json:"said,omitempty"`
}

// toDelta replaces Volumes and Sessions with the changes that the leader has not received yet.
func (r *Renewal) toDelta(told *ipc.Lists) {
	r.VolumeChanges, r.SessionChanges = told.Encode(r.Volumes, r.Sessions)
	r.Volumes, r.Sessions = nil, nil
}

// fromDelta reverses toDelta. It rebuilds Volumes and Sessions from the changes.
func (r *Renewal) fromDelta(heard *ipc.Lists) (err error) {
	if r.VolumeChanges != nil && r.SessionChanges != nil {
		r.Volumes, r.Sessions, err = heard.Decode(r.VolumeChanges, r.SessionChanges)
		r.VolumeChanges, r.SessionChanges = nil, nil
	}
	return err
}

// Grant grants a lease, which expires TTL after the renewal with sequence number Seq was sent.
type Grant struct {
	Seq    uint64        `json:"seq"`
	TTL    time.Duration `json:"ttl"`
	Stamp  ipc.Stamp     `json:"stamp"` // a gate must have seen Stamp.Index before it opens
	Leader string        `json:"leader"`
	// Protocol is the protocol version that the leader supports (ipc.Protocol).
	Protocol int      `json:"protocol,omitempty"`
	Ask      []string `json:"ask,omitempty"` // nodes to probe because their leases are running out
	// Logs holds the end position of each node's Raft log (raftlog.Node.Logs).
	Logs map[string]raftlog.Position `json:"logs,omitempty"`
}

// Denial refuses a lease, and indicates which node to try or what to request instead.
type Denial struct {
	Seq    uint64         `json:"seq"`
	Code   Code           `json:"code"`
	Leader localnode.Peer `json:"leader,omitzero"`
	Why    string         `json:"why"`
	Epoch  uint64         `json:"epoch,omitempty"` // epoch of the state that caused the denial
}

// Code is the reason for a denial. It determines what the member does next.
type Code string

// The reasons for denying a lease.
const (
	NotLeader Code = "not-leader" // send the renewal to the leader
	Admit     Code = "admit"      // evicted, rebooted or never admitted; request admission
	Unknown   Code = "unknown"    // no member has this name
	// Clone means that another machine has the same boot ID. The node must not request admission.
	Clone Code = "clone"
)

// Granter is the leader side of the lease protocol. Before each grant it verifies that this node
// leads and that its state includes every eviction. That verification starts after the renewal has
// arrived. So no grant is valid for more than TTL after the election of a new leader, and the new
// leader waits for that long (membership/detect).
type Granter struct {
	TTL    time.Duration
	Clock  env.Clock
	Log    *zap.Logger
	Verify func(context.Context) error   // verifies that this node leads
	Leader func() (localnode.Peer, bool) // returns the leader, and whether it is this node
	Member func(node string) (rec members.Record, stamp ipc.Stamp, known bool)
	// Heard is called for a renewal that is about to be granted. It returns false to prevent the
	// grant.
	Heard func(r Renewal) bool
	// Reported is called for a report, in order with the calls of Heard.
	Reported func(r Renewal)
	Spoke    func(r Renewal) // called for every renewal, even if there is no leader
	// Screen reports whether a renewal really comes from the member. A renewal that fails the check
	// gets the returned denial, or no response if the denial is nil. If Screen is nil, every
	// renewal passes.
	Screen func(r Renewal) (pass bool, no *Denial)
	Came   func(r Renewal)            // called when a renewal is queued for Verify
	Ask    func(node string) []string // returns the nodes that node should probe
	Logs   func() map[string]raftlog.Position
	Lost   func(node string) // called when a member's stream closes, which is only a hint

	queue chan pendingRenewal
}

// NewGranter returns a Granter with the configuration in g.
func NewGranter(g Granter) *Granter {
	g.queue = make(chan pendingRenewal, 256)
	return &g
}

type pendingRenewal struct {
	r    Renewal
	conn *ipc.Conn
	on   net.Conn // the connection underlying conn
	// report is set if r requests no lease. It shares the queue so that it cannot overtake a renewal.
	report bool
}

// Run verifies leadership for batches of renewals and responds to them, until ctx is canceled.
func (g *Granter) Run(ctx context.Context) {
	var proof env.Boot
	for {
		var batch []pendingRenewal
		select {
		case w := <-g.queue:
			if w.report {
				g.Reported(w.r)
				continue
			}
			batch = append(batch, w)
		case <-ctx.Done():
			return
		}
		// Each verification contacts every Raft node. With one verification per renewal, the
		// traffic would grow with the square of the cluster size, and sixteen idle nodes would use
		// half a CPU. So an isolated renewal is handled at once, and the renewals that follow
		// closely are batched.
		if g.Clock.Sleep(ctx, proof.Add(g.TTL/40).Sub(g.Clock.Now())) != nil {
			return
		}
		for more := true; more; {
			select {
			case w := <-g.queue:
				batch = append(batch, w)
			default:
				more = false
			}
		}
		proof = g.Clock.Now()
		vctx, cancel := context.WithTimeout(ctx, g.TTL/2)
		var err error
		if !mutation.Off(mutation.GrantVerifiesLeader) {
			err = g.Verify(vctx)
		}
		cancel()
		for _, w := range batch {
			if w.report {
				g.Reported(w.r)
			} else {
				g.respond(w, err)
			}
		}
	}
}

// Decide returns the stamp and duration of the lease for a renewal, or a denial. It does not verify
// leadership.
func (g *Granter) Decide(r Renewal) (ipc.Stamp, time.Duration, *Denial) {
	rec, stamp, known := g.Member(r.Node)
	no := func(c Code, format string, a ...any) (ipc.Stamp, time.Duration, *Denial) {
		return stamp, 0, &Denial{Seq: r.Seq, Code: c, Why: fmt.Sprintf(format, a...), Epoch: stamp.Epoch}
	}
	switch {
	case !known:
		return no(Unknown, "node %q is not a member of the cluster", r.Node)
	case !rec.Active():
		return no(Admit, "node %s has the status %q (incarnation %d) and must be readmitted", r.Node, rec.Status, rec.Incarnation)
	case rec.Incarnation != r.Incarnation:
		return no(Admit, "the renewal is for node incarnation %d, but the current incarnation is %d", r.Incarnation,
			rec.Incarnation)
	case rec.BootID != r.BootID:
		return no(Admit, "the node has rebooted since it was admitted (its boot ID has changed)")
	}
	if r.Stay && rec.Lease > g.TTL {
		return stamp, rec.Lease, nil
	}
	return stamp, g.TTL, nil
}

func (g *Granter) respond(w pendingRenewal, verr error) {
	lead, us := g.Leader()
	if us && errors.Is(verr, context.DeadlineExceeded) {
		// A slow verification does not mean that this node was deposed, so send no denial. The next
		// verification may finish in time, and a new stream would need more round trips.
		return
	}
	if verr != nil || !us {
		why := "not the leader"
		if verr != nil {
			why = "cannot confirm leadership: " + verr.Error()
		}
		_ = w.conn.Send(tDeny, Denial{Seq: w.r.Seq, Code: NotLeader, Leader: lead, Why: why})
		return
	}
	stamp, ttl, no := g.Decide(w.r)
	if no != nil {
		_ = w.conn.Send(tDeny, no)
		return
	}
	if !g.Heard(w.r) || congested(w.on) {
		return // its eviction is being committed, or earlier grants are still in flight
	}
	_ = w.conn.Send(tGrant, Grant{Seq: w.r.Seq, TTL: ttl, Stamp: stamp, Leader: lead.Name,
		Protocol: ipc.Protocol, Ask: g.Ask(w.r.Node), Logs: g.Logs()})
}

func (g *Granter) screen(r Renewal) (pass bool, no *Denial) {
	if g.Screen == nil {
		return true, nil
	}
	return g.Screen(r)
}

// Serve reads the renewals of one node until the connection closes. from is the node name in the
// peer's certificate. A node cannot renew the lease of another node.
func (g *Granter) Serve(ctx context.Context, from string, c net.Conn) error {
	conn := ipc.NewConn(c)
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	defer conn.Close()
	member := true // false while the stream may belong to a clone
	defer func() {
		if member {
			g.Lost(from)
		}
	}()
	heard := ipc.NewLists()
	for {
		t, body, err := conn.Recv()
		if err != nil {
			return err
		}
		if t != tRenew && t != tReport {
			return fmt.Errorf("lease stream of %s: unknown frame %q", from, t)
		}
		var r Renewal
		if err := body(&r); err != nil {
			return err
		}
		if r.Node != from {
			return fmt.Errorf("lease stream of %s: received a renewal for a different node, %s", from, r.Node)
		}
		if err := r.fromDelta(heard); err != nil {
			return fmt.Errorf("lease stream of %s: %w", from, err)
		}
		if t == tRenew {
			g.Spoke(r)
		}
		if lead, us := g.Leader(); !us {
			if err := conn.Send(tDeny, Denial{Seq: r.Seq, Code: NotLeader, Leader: lead, Why: "not the leader"}); err != nil {
				return err
			}
			continue
		}
		if pass, no := g.screen(r); !pass {
			member = false
			if no == nil {
				continue
			}
			return conn.Send(tDeny, no)
		}
		member = true
		if t == tRenew {
			g.Came(r)
		}
		select {
		case g.queue <- pendingRenewal{r, conn, c, t == tReport}:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
