package raftlog

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

// A voter's disk, and with it its Raft log, can be rolled back to an older state. An entry that the
// voter had acknowledged may then be committed but exist on only one other node, and the voter
// could help to elect a candidate that is missing the entry. It could also vote twice in one term.
// The voter cannot detect the rollback from its own disk, so every node records how long the logs
// of the other nodes were.
//
// A node that returns with a shorter log is not treated as a voter. Its vote does not count and its
// candidacy is ignored, until a leader that was elected without it has brought its log up to date
// in the usual way. Its new acknowledgments remain valid.
//
// A power loss does not shorten a log, because entries are synced before they are acknowledged.

// Position identifies the last entry of a Raft log. Of two logs of one cluster, the one with the
// higher term is more up to date. If the terms are equal, the higher index decides.
type Position struct {
	Term  uint64 `json:"term"`
	Index uint64 `json:"index"`
}

// Compare orders positions.
func (p Position) Compare(o Position) int {
	return cmp.Or(cmp.Compare(p.Term, o.Term), cmp.Compare(p.Index, o.Index))
}

// saveInterval is the maximum delay between learning a position and making it durable. The state
// that a disk is rolled back to is assumed to be older than that.
const saveInterval = 5 * time.Second

// logPositions holds the known log positions of the other nodes. It is stored in Dir/voters.json.
type logPositions struct {
	path  string
	log   *zap.Logger
	write func(path string, b []byte, perm os.FileMode) error
	dirty chan struct{} // signals changes that are not yet on disk

	// mu is never held during disk I/O, because leases and elections depend on it.
	mu    sync.Mutex
	known map[string]Position // highest position that each node's log has reached
	// short marks the nodes whose log ended before the known position when their newest stream was
	// opened.
	short map[string]bool
}

func positionsPath(dir string) string { return filepath.Join(dir, "voters.json") }

func openLogPositions(c *Config) (*logPositions, error) {
	m := &logPositions{path: positionsPath(c.Dir), log: c.Log, write: durable.WriteFileOrSpare, dirty: make(chan struct{}, 1),
		known: map[string]Position{}, short: map[string]bool{}}
	b, err := os.ReadFile(m.path)
	if err == nil {
		err = json.Unmarshal(b, &m.known)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the recorded Raft log positions of the voters from %s: %w", m.path, err)
	}
	return m, nil
}

// learn records positions that the logs had reached no later than the time of the call. It does not
// wait for disk I/O.
func (m *logPositions) learn(ps map[string]Position) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for node, p := range ps {
		if p.Compare(m.known[node]) <= 0 {
			continue
		}
		m.known[node] = p
		m.markDirty()
	}
}

// markDirty schedules a save.
func (m *logPositions) markDirty() {
	select {
	case m.dirty <- struct{}{}:
	default:
	}
}

// saveLoop saves newly learned positions, at most once per saveInterval, until stop is closed. It
// retries a save that failed.
func (m *logPositions) saveLoop(stop <-chan struct{}) {
	for {
		select {
		case <-m.dirty:
		case <-stop:
			return
		}
		if err := m.save(); err != nil {
			m.log.Error("failed to save the Raft log positions of the voters; "+
				"a voter with a rolled-back log may go undetected", zap.Error(err))
			m.markDirty()
		}
		select {
		case <-time.After(saveInterval):
		case <-stop:
			return
		}
	}
}

func (m *logPositions) save() error {
	m.mu.Lock()
	b, err := json.Marshal(m.known)
	m.mu.Unlock()
	if err == nil {
		err = m.write(m.path, append(b, '\n'), 0o600)
	}
	if err != nil {
		return fmt.Errorf("save the Raft log positions of the voters: %w", err)
	}
	return nil
}

// close saves any positions that saveLoop has not saved yet.
func (m *logPositions) close() error {
	select {
	case <-m.dirty:
		return m.save()
	default:
		return nil
	}
}

// checkHello checks the hello of a peer on an incoming or outgoing stream, and reports whether the
// peer's log is at least as long as it was before. A peer that does not send its position, such as
// an older version, passes the check.
func (m *logPositions) checkHello(h Hello) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	was := m.known[h.Node]
	short := h.Logged && h.Log.Compare(was) < 0 && !mutation.Off(mutation.VoterKeepsLog)
	if short && !m.short[h.Node] {
		m.log.Warn("peer's Raft log is missing entries that it acknowledged, so its disk was rolled back; "+
			"its vote is ignored until a leader has brought it up to date",
			zap.String("peer", h.Node), zap.Uint64("index", h.Log.Index), zap.Uint64("was", was.Index))
	}
	m.short[h.Node] = short
	return !short
}

// counts reports whether the vote of node counts. With an even number of voters, any two majorities
// share at least two voters, so one voter with a shortened log is tolerated. With two voters, for
// example, the other voter has every committed entry.
func (m *logPositions) counts(node string, voters []string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := 0
	for _, v := range voters {
		if m.short[v] {
			n++
		}
	}
	return !m.short[node] || len(voters)%2 == 0 && n == 1
}

// RequestVote implements raft.Transport.
func (c *contacts) RequestVote(id raft.ServerID, target raft.ServerAddress, a *raft.RequestVoteRequest,
	r *raft.RequestVoteResponse) error {
	err := c.NetworkTransport.RequestVote(id, target, a, r)
	r.Granted = r.Granted && c.counts(id)
	return err
}

// RequestPreVote implements raft.WithPreVote.
func (c *contacts) RequestPreVote(id raft.ServerID, target raft.ServerAddress, a *raft.RequestPreVoteRequest,
	r *raft.RequestPreVoteResponse) error {
	err := c.NetworkTransport.RequestPreVote(id, target, a, r)
	r.Granted = r.Granted && c.counts(id)
	return err
}

// counts reports whether the vote of id counts. It queries a node with a short log again, because
// the node may have caught up in the meantime.
func (c *contacts) counts(id raft.ServerID) bool {
	if c.positions.counts(string(id), c.voters()) {
		return true
	}
	c.look(id)
	return c.positions.counts(string(id), c.voters())
}

// fetchHello opens a stream to a node only to receive its hello.
func (n *Node) fetchHello(id raft.ServerID) {
	a, err := locator{n}.ServerAddr(id)
	if err != nil {
		return
	}
	if c, err := n.layer.Dial(a, time.Second); err == nil {
		_ = c.Close()
	}
}

// voters returns the voters in the Raft configuration.
func (n *Node) voters() []string {
	if n.ready.Load() == nil {
		return nil
	}
	return n.Configuration().Voters()
}

// Position returns the position of the last local log entry, or false while it cannot be read.
func (n *Node) Position() (Position, bool) {
	if n.ready.Load() == nil {
		return Position{}, false
	}
	term, index, err := n.LastLog()
	return Position{term, index}, err == nil && index == n.raft.LastIndex()
}

// Logs returns the highest log position that this node knows for each voter. If a log has become
// shorter, the result holds its earlier position. The leader distributes the result to every node
// that may receive a vote request.
func (n *Node) Logs() map[string]Position {
	out := map[string]Position{}
	n.positions.mu.Lock()
	maps.Copy(out, n.positions.known)
	n.positions.mu.Unlock()
	if p, ok := n.Position(); ok {
		out[n.cfg.Name] = p
	}
	return out
}

// Learn records the position that another node reports for its own log, or the positions that a
// leader reports for all logs.
func (n *Node) Learn(ps map[string]Position) { n.positions.learn(ps) }
