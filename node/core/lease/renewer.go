package lease

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// Renewer is the member side of the lease protocol. It keeps a stream to the leader open and renews
// the lease.
type Renewer struct {
	Interval time.Duration
	TTL      time.Duration
	Clock    env.Clock
	Log      *zap.Logger
	Leader   func() (localnode.Peer, bool) // the leader according to Raft; false if there is none
	Peers    func() []localnode.Peer       // other nodes to try
	Dial     func(ctx context.Context, p localnode.Peer) (net.Conn, error)
	Fill     func() Renewal // builds a renewal; the Renewer sets Seq
	Granted  func(end env.Boot, g Grant)
	Denied   func(d Denial) // called for any code except NotLeader
	// Kick triggers an immediate renewal.
	Kick chan struct{}
	// Report triggers an immediate report, after a change that the leader is waiting for. Before
	// clusterformat.SeparateReports, it triggers a renewal.
	Report chan struct{}
	Format func() uint32 // returns the active cluster format

	mu      sync.Mutex
	hint    localnode.Peer
	granted env.Boot // send time of the newest renewal that was granted
}

// Run renews the lease until ctx is canceled.
func (r *Renewer) Run(ctx context.Context) {
	var last string
	for try := 0; ctx.Err() == nil; try++ {
		// When Raft reports a new leader, try that node before guessing.
		if l, _ := r.Leader(); l.Name != last {
			last, try = l.Name, 0
		}
		p, ok := r.nextPeer(try)
		if ok {
			r.renewWith(ctx, p)
		}
		_ = r.Clock.Sleep(ctx, r.Interval/2)
	}
}

// nextPeer returns the next node to try. It prefers the leader according to Raft, then the node
// named in a denial, then any peer.
func (r *Renewer) nextPeer(try int) (localnode.Peer, bool) {
	if p, ok := r.Leader(); ok && try%3 != 2 {
		return p, true
	}
	r.mu.Lock()
	h := r.hint
	r.hint = localnode.Peer{}
	r.mu.Unlock()
	if h.Raft != "" {
		return h, true
	}
	ps := r.Peers()
	if len(ps) == 0 {
		return localnode.Peer{}, false
	}
	return ps[try%len(ps)], true
}

var errDenied = errors.New("lease denied")

// streams is the maximum number of streams that a member opens to one leader.
const streams = 3

// renewWith renews the lease with p until all streams to p have closed. Under heavy packet loss,
// TCP assumes congestion and backs off, so a stream can be silent for longer than a lease lasts. A
// new stream needs several round trips. So renewWith opens another stream in parallel with a silent
// one, and keeps the stream that delivers the next grant.
func (r *Renewer) renewWith(ctx context.Context, p localnode.Peer) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	was, _ := r.Leader()
	var open []*session
	var began env.Boot
	ended := make(chan *session, streams)
	begin := func() {
		s := r.newSession(ctx, p)
		began, open = s.lastGrant, append(open, s)
		go func() {
			s.err = s.run()
			ended <- s
		}()
	}
	begin()
	tick := time.NewTicker(r.Interval / 4)
	defer tick.Stop()
	for len(open) > 0 {
		select {
		case s := <-ended:
			open = slices.DeleteFunc(open, func(o *session) bool { return o == s })
			if s.err != nil && ctx.Err() == nil {
				r.Log.Debug("lease stream closed", zap.String("peer", p.Name), zap.Error(s.err))
			}
			if errors.Is(s.err, errDenied) {
				cancel() // the other streams would get the same denial
			}
		case <-tick.C:
			// Switch as soon as Raft reports a new leader. A node that has lost power neither
			// closes streams nor refuses connections, and waiting for a timeout would use up the
			// lease.
			if l, ok := r.Leader(); ok && l.Name != p.Name && l.Name != was.Name {
				cancel()
				continue
			}
			if i := slices.IndexFunc(open, (*session).works); i >= 0 {
				for _, s := range slices.Concat(open[:i], open[i+1:]) {
					s.end()
				}
			} else if len(open) < streams && r.Clock.Now().Sub(began) > r.TTL/4 && open[len(open)-1].silent() {
				begin()
			}
		}
	}
}

// session is one stream to the leader, or to a node that may know the leader.
type session struct {
	*Renewer
	ctx context.Context
	end context.CancelFunc
	to  localnode.Peer
	err error // result of run

	mu        sync.Mutex
	conn      net.Conn // nil until the dial has succeeded
	lastGrant env.Boot // time of the newest grant; initially the start of the session
	grants    int
	sent      map[uint64]env.Boot
}

func (r *Renewer) newSession(ctx context.Context, p localnode.Peer) *session {
	s := &session{Renewer: r, to: p, lastGrant: r.Clock.Now(), sent: map[uint64]env.Boot{}}
	s.ctx, s.end = context.WithCancel(ctx)
	return s
}

// silent reports whether a second stream might do better than this one. A leader that is merely
// slow to verify its leadership is not a reason to open one, because the renewals have arrived and
// more streams would slow the leader further.
func (s *session) silent() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	quiet := s.Clock.Now().Sub(s.lastGrant)
	return quiet > s.TTL*3/5 || quiet > s.TTL/4 && (s.conn == nil || congested(s.conn))
}

// newest reports whether no renewal sent after at has been granted yet, and if so records at. With
// two streams, grants can arrive out of order.
func (r *Renewer) newest(at env.Boot) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if at < r.granted {
		return false
	}
	r.granted = at
	return true
}

// works reports whether the stream has delivered a grant recently.
func (s *session) works() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.grants > 0 && s.Clock.Now().Sub(s.lastGrant) <= s.TTL/4
}

func (s *session) run() error {
	defer s.end()
	patience := s.TTL
	if l, ok := s.Leader(); ok && l.Name != s.to.Name {
		patience /= 4 // only a guess, because Raft reports another leader
	}
	dctx, dcancel := context.WithTimeout(s.ctx, patience)
	c, err := s.Dial(dctx, s.to)
	dcancel()
	if err != nil {
		return fmt.Errorf("lease stream to %s: %w", s.to.Name, err)
	}
	s.mu.Lock()
	s.conn = c
	s.mu.Unlock()
	conn := ipc.NewConn(c)
	told := ipc.NewLists()
	ended := make(chan error, 1)
	go func() {
		err := s.read(conn)
		s.end()
		ended <- err
	}()
	var seq uint64
	due := time.NewTimer(s.Interval)
	defer due.Stop()
	for frame := tRenew; s.ctx.Err() == nil; frame = s.nextFrame(due) {
		if frame == tRenew {
			due.Reset(s.Interval) // reports never postpone a renewal
		}
		if congested(c) {
			continue
		}
		now := s.Clock.Now() // read the clock first, so that delays only shorten the lease
		m := s.Fill()
		if frame == tRenew {
			seq++
			s.mu.Lock()
			s.sent[seq] = now
			delete(s.sent, seq-1000)
			s.mu.Unlock()
		}
		m.Seq, m.Sent = seq, now
		m.toDelta(told)
		if err := conn.Send(frame, m); err != nil {
			break
		}
	}
	_ = conn.Close()
	return <-ended
}

// nextFrame waits until a renewal or a report is due, or the session has ended.
func (s *session) nextFrame(due *time.Timer) ipc.Type {
	select {
	case <-due.C:
	case <-s.Kick:
	case <-s.ctx.Done():
	case <-s.Report:
		if s.Format() >= clusterformat.SeparateReports {
			return tReport
		}
	}
	return tRenew
}

func (s *session) read(conn *ipc.Conn) error {
	for {
		// If nothing arrives for most of a lease period, the peer is no longer the leader or the
		// connection is dead. Leave the rest of the lease for trying another node.
		if err := conn.SetReadDeadline(time.Now().Add(s.TTL * 2 / 3)); err != nil {
			return err
		}
		t, body, err := conn.Recv()
		if err != nil {
			return err
		}
		switch t {
		case tGrant:
			var g Grant
			if err := body(&g); err != nil {
				return err
			}
			s.mu.Lock()
			at, ok := s.sent[g.Seq]
			delete(s.sent, g.Seq)
			s.lastGrant = s.Clock.Now()
			s.grants++
			s.mu.Unlock()
			if mutation.Off(mutation.LeaseCountsFromSend) {
				at = s.Clock.Now()
			}
			if ok && g.TTL > 0 && g.TTL <= time.Minute && s.newest(at) {
				s.Granted(at.Add(g.TTL), g)
			}
		case tDeny:
			var d Denial
			if err := body(&d); err != nil {
				return err
			}
			if d.Code == NotLeader {
				s.Renewer.mu.Lock()
				s.hint = d.Leader
				s.Renewer.mu.Unlock()
				return fmt.Errorf("%w: %s", errDenied, d.Why)
			}
			s.Denied(d)
			return fmt.Errorf("%w: %s", errDenied, d.Why)
		default:
			return fmt.Errorf("unknown frame %q on the lease stream", t)
		}
	}
}
