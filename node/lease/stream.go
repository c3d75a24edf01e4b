package lease

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/fault"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/host"
	"github.com/blockhouse-san/blockhouse/node/link"
)

// The lease stream: a member sends renew, the leader answers grant or deny, in
// the frames of package link over mTLS. A lease's end is the send time of the
// renewal on the member's own clock plus TTL: nothing is assumed of two clocks
// but their rates.
const (
	tRenew link.Type = "renew"
	tGrant link.Type = "grant"
	tDeny  link.Type = "deny"
)

// Renewal asks for a lease and says how the node is.
type Renewal struct {
	Seq uint64 `json:"seq"`
	// Sent is what the node's own clock said then; 0 from versions that had one stream only.
	Sent        env.Boot `json:"sent,omitempty"`
	Node        string   `json:"node"`
	Incarnation uint64   `json:"incarnation"`
	BootID      string   `json:"boot_id"`
	Applied     uint64   `json:"applied"` // FSM index
	// Term is the Raft term that the node is in, and Free for how long it has obeyed
	// no leader of an older one; 0: not known (raftlog.Node.Contact).
	Term     uint64                `json:"term,omitempty"`
	Free     time.Duration         `json:"free_ns,omitempty"`
	Log      raftlog.Position      `json:"log,omitzero"` // where its log ends
	Format   uint32                `json:"format"`
	Workers  map[string]api.Worker `json:"workers,omitempty"`
	Volumes  []link.VolumeReport   `json:"volumes,omitempty"`
	Sessions []api.Session         `json:"sessions,omitempty"`
	// In the place of Volumes and Sessions, to a leader that has said that it takes them. Whoever
	// gets a Renewal from this package finds the former.
	VolumeChanges  *link.VolumeChanges  `json:"volume_changes,omitempty"`
	SessionChanges *link.SessionChanges `json:"session_changes,omitempty"`

	// Addresses are where the node is reached now.
	Addresses members.Addresses `json:"addresses,omitzero"`
	Space     int64             `json:"space,omitempty"` // free bytes where copies of volumes lie
	Room      Room              `json:"room,omitzero"`
	Mounts    []string          `json:"mounts,omitempty"` // sharedMounts
	// Stay: no control process will renew for a while (members.Extend).
	Stay bool `json:"stay,omitempty"`
	// Found is what the node found of those that grants asked about.
	Found     map[string]detect.Reach `json:"found,omitempty"`
	SelfFence api.SelfFence           `json:"self_fence"`
	// Unfence is what the node has still to do before it uses the storage.
	Unfence Unfence `json:"unfence,omitzero"`
	// Unreached are ports of others at which the node gets no answer.
	Unreached []Unreached `json:"unreached,omitempty"`
	// Arbiter is the version of the arbiter's setting that the node has on disk.
	Arbiter uint64 `json:"arbiter,omitempty"`
	Keys    Keys   `json:"keys,omitzero"`
	Clock   int64  `json:"clock,omitempty"` // what the node's clock says, in seconds since 1970
	// Said is what the node says of other nouns, by name (part.Part).
	Said link.Said `json:"said,omitempty"`
}

// brief leaves out what the leader knows of the volumes and sessions.
func (r *Renewal) brief(told *link.Lists) {
	r.VolumeChanges, r.SessionChanges = told.Tell(r.Volumes, r.Sessions)
	r.Volumes, r.Sessions = nil, nil
}

// whole fills in what was left out.
func (r *Renewal) whole(heard *link.Lists) (err error) {
	if r.VolumeChanges != nil && r.SessionChanges != nil {
		r.Volumes, r.Sessions, err = heard.Hear(r.VolumeChanges, r.SessionChanges)
		r.VolumeChanges, r.SessionChanges = nil, nil
	}
	return err
}

// Grant gives a lease: its end is the send time of renewal Seq + TTL.
type Grant struct {
	Seq    uint64        `json:"seq"`
	TTL    time.Duration `json:"ttl"`
	Stamp  link.Stamp    `json:"stamp"` // Index: what a gate must have seen before it opens
	Leader string        `json:"leader"`
	// Protocol is what the leader understands (link.Protocol).
	Protocol int      `json:"protocol,omitempty"`
	Ask      []string `json:"ask,omitempty"` // nodes whose leases run out: does anybody reach them?
	// Logs is how long the logs of the nodes are (raftlog.Node.Logs).
	Logs map[string]raftlog.Position `json:"logs,omitempty"`
}

// Denial refuses one, and says who or what to ask instead.
type Denial struct {
	Seq    uint64    `json:"seq"`
	Code   Code      `json:"code"`
	Leader host.Peer `json:"leader,omitzero"`
	Why    string    `json:"why"`
	Epoch  uint64    `json:"epoch,omitempty"` // of the state that refuses
}

// Code says what the member has to do.
type Code string

// Why a lease is refused.
const (
	NotLeader Code = "not-leader" // ask the leader
	Admit     Code = "admit"      // evicted, rebooted or never admitted: ask for admission
	Unknown   Code = "unknown"    // no member has this name
	Clone     Code = "clone"      // another machine has the same boot ID: do not ask for admission (cluster format 3)
)

// Granter is the leader's end. Every grant is given behind a proof of leadership, and of a
// state that lacks no eviction, that began after its request had arrived: so no grant is
// worth more than TTL after the election of a successor, who waits for just that long
// (membership/detect).
type Granter struct {
	TTL    time.Duration
	Clock  env.Clock
	Log    *zap.Logger
	Verify func(context.Context) error // proves that this node leads
	Leader func() (host.Peer, bool)    // who leads, and whether it is us
	Member func(node string) (rec members.Record, stamp link.Stamp, known bool)
	Heard  func(r Renewal) bool // a renewal that is being granted; false: it must not be
	Spoke  func(r Renewal)      // any request, also where nobody leads
	// Screen reports whether a renewal comes from the member at all. A renewal that does not pass
	// gets the denial, or no answer if that is nil. Without Screen every renewal passes.
	Screen func(r Renewal) (pass bool, no *Denial)
	Came   func(r Renewal)            // a renewal that waits for the proof
	Ask    func(node string) []string // whom node shall look for
	Logs   func() map[string]raftlog.Position
	Lost   func(node string) // a member's stream ended, which is a hint

	queue chan waiting
}

// NewGranter makes a granter as g says.
func NewGranter(g Granter) *Granter {
	g.queue = make(chan waiting, 256)
	return &g
}

type waiting struct {
	r    Renewal
	conn *link.Conn
	on   net.Conn // what conn is on
}

// Run proves leadership for batches of renewals until ctx ends.
func (g *Granter) Run(ctx context.Context) {
	var proof env.Boot
	for {
		var batch []waiting
		select {
		case w := <-g.queue:
			batch = append(batch, w)
		case <-ctx.Done():
			return
		}
		// A proof asks every node of the log. With one for each renewal their number grew
		// with the square of the nodes: sixteen kept half a processor busy, idle. What comes
		// alone is answered at once, what comes close behind it together.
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
		if !fault.Off(fault.GrantVerifiesLeader) {
			err = g.Verify(vctx)
		}
		cancel()
		for _, w := range batch {
			g.answer(w, err)
		}
	}
}

// Decide says what a renewal gets, apart from the proof of leadership.
func (g *Granter) Decide(r Renewal) (link.Stamp, time.Duration, *Denial) {
	rec, stamp, known := g.Member(r.Node)
	no := func(c Code, format string, a ...any) (link.Stamp, time.Duration, *Denial) {
		return stamp, 0, &Denial{Seq: r.Seq, Code: c, Why: fmt.Sprintf(format, a...), Epoch: stamp.Epoch}
	}
	switch {
	case !known:
		return no(Unknown, "no member is called %s", r.Node)
	case !rec.Active():
		return no(Admit, "%s is %s in incarnation %d", r.Node, rec.Status, rec.Incarnation)
	case rec.Incarnation != r.Incarnation:
		return no(Admit, "old incarnation %d, the member is incarnation %d", r.Incarnation, rec.Incarnation)
	case rec.BootID != r.BootID:
		return no(Admit, "another kernel boot than was admitted")
	}
	if r.Stay && rec.Lease > g.TTL {
		return stamp, rec.Lease, nil
	}
	return stamp, g.TTL, nil
}

func (g *Granter) answer(w waiting, verr error) {
	lead, us := g.Leader()
	if us && errors.Is(verr, context.DeadlineExceeded) {
		// Slow is not deposed. The next proof may come in time, and a new stream needs
		// more round trips than that.
		return
	}
	if verr != nil || !us {
		why := "not the leader"
		if verr != nil {
			why = "cannot prove leadership: " + verr.Error()
		}
		_ = w.conn.Send(tDeny, Denial{Seq: w.r.Seq, Code: NotLeader, Leader: lead, Why: why})
		return
	}
	stamp, ttl, no := g.Decide(w.r)
	if no != nil {
		_ = w.conn.Send(tDeny, no)
		return
	}
	if !g.Heard(w.r) || crowded(w.on) {
		return // its eviction is being committed; or grants that are on their way come first
	}
	_ = w.conn.Send(tGrant, Grant{Seq: w.r.Seq, TTL: ttl, Stamp: stamp, Leader: lead.Name, Protocol: link.Protocol, Ask: g.Ask(w.r.Node), Logs: g.Logs()})
}

func (g *Granter) screen(r Renewal) (pass bool, no *Denial) {
	if g.Screen == nil {
		return true, nil
	}
	return g.Screen(r)
}

// Serve reads the renewals of one node until the connection ends. from is the
// name in the certificate: nobody renews for another.
func (g *Granter) Serve(ctx context.Context, from string, c net.Conn) error {
	conn := link.NewConn(c)
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	defer conn.Close()
	member := true // false while the stream may be that of a clone
	defer func() {
		if member {
			g.Lost(from)
		}
	}()
	heard := link.NewLists()
	for {
		t, body, err := conn.Recv()
		if err != nil {
			return err
		}
		if t != tRenew {
			return fmt.Errorf("lease stream of %s: unknown frame %q", from, t)
		}
		var r Renewal
		if err := body(&r); err != nil {
			return err
		}
		if r.Node != from {
			return fmt.Errorf("lease stream of %s: renews for %s", from, r.Node)
		}
		if err := r.whole(heard); err != nil {
			return fmt.Errorf("lease stream of %s: %w", from, err)
		}
		g.Spoke(r)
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
		g.Came(r)
		select {
		case g.queue <- waiting{r, conn, c}:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
