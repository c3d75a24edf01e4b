// Package fsm is the cluster's single replicated state machine. It routes Raft log entries to the
// registered sub-machines, which are pure, writes their state to snapshots, and notifies readers of
// changes. The sub-machines are in its subpackages, and membership/fsm/machines assembles them.
//
// The package has no policy of its own, and Apply and Restore have no side effects (SAFETY §2).
// Code that acts on the state waits on Changed, reads with View, and compares the desired state
// with the actual state.
//
// A node that cannot interpret a log entry stops applying entries, so that its state does not
// diverge from that of the other nodes (see Err and Stopped). Reads still work, and Err reports the
// condition. Snapshots are refused, so that the log keeps the entry for a newer binary.
//
// FSM.mu is the only lock. Sub-machines have no locks and are called with FSM.mu held.
package fsm

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
)

// Kind is one row of a sub-machine's command table. Rows may only be appended, and a number is
// never reused.
type Kind struct {
	Number     uint16
	Name       string     // "evict"; in logs and docs
	Since      uint32     // cluster format that introduced it; 1 is the first
	MaxVersion uint32     // this binary applies payload versions 1 to MaxVersion
	New        func() any // pointer to a zero command, to decode into
	Touches    []ID       // other machines whose state the command may change
	// Later lists the cluster format that introduced each payload version from 2 on. Adding a field
	// to an existing command creates a new version, which the command declares only when that field
	// is set.
	Later []uint32
}

// since returns the cluster format that introduced a payload version.
func (k *Kind) since(version uint32) uint32 {
	if version < 2 {
		return k.Since
	}
	return max(k.Since, k.Later[version-2])
}

// Machine is a pure sub-machine. Its methods are called with the FSM's lock held, so calls never
// overlap. Apply and Restore must be deterministic and depend only on the state and their
// arguments.
type Machine interface {
	ID() ID
	// Version returns the version of the snapshot section that Snapshot writes.
	Version() uint32
	Kinds() []Kind
	// Apply applies cmd, a pointer created by Kind.New, to the state. If it rejects the command, it
	// returns an *Error and changes nothing. index is the index of the log entry.
	Apply(index uint64, cmd any) (any, error)
	// Snapshot writes the whole state. Equal states must produce equal bytes.
	Snapshot(w io.Writer) error
	// Restore decodes a snapshot section and returns a function that installs it. Version 0 with a
	// nil reader means that the snapshot has no such section and the state must become empty. On
	// error the old state is kept.
	Restore(version uint32, r io.Reader) (install func(), err error)
}

// Sectioned is implemented by sub-machines whose snapshot section has changed since the first
// cluster format. Fields that a later version adds are omitted while they are empty, and only
// commands of the later format set them. Until then, the same bytes are also a valid section of the
// older version.
type Sectioned interface {
	// SectionVersion returns the newest section version that every node of a cluster with this
	// format can read. It returns 0 if those nodes do not know the sub-machine, in which case no
	// section is written.
	SectionVersion(format uint32) uint32
}

// formats is implemented by the sub-machine that stores the active cluster format.
type formats interface{ Format() uint32 }

// Result is the outcome of applying a command. raft.ApplyFuture.Response returns a Result.
type Result struct {
	Index uint64 // of the log entry; readers wait for it
	Value any    // documented at each command
	Err   error  // *Error for a refusal, *StopError when the FSM has stopped
}

// StopError describes why a node stopped applying entries.
type StopError struct {
	Index uint64 // of the entry that could not be applied; 0 for a snapshot
	Cause error
}

func (e *StopError) Error() string {
	return fmt.Sprintf("state machine stopped at index %d: %v; upgrade clusterd on this node, then restart it",
		e.Index, e.Cause)
}

func (e *StopError) Unwrap() error { return e.Cause }

// FSM implements raft.FSM over the sub-machines.
type FSM struct {
	log      *zap.Logger
	machines []Machine // by ID, ascending
	kinds    map[uint32]kindRow

	mu struct {
		sync.RWMutex
		applied  uint64        // index of the last command; only Restore can lower it
		modified map[ID]uint64 // index of the last change; ≤ applied
		restores uint64        // number of Restores, so that watchers see one even at an equal index
		changed  chan struct{} // closed and replaced on every advance
		stop     *StopError
		stopped  chan struct{}
		checks   []machineCheck // empty unless invariants.Enabled
	}
}

type kindRow struct {
	m Machine
	k Kind
}

func kindKey(m ID, k uint16) uint32 { return uint32(m)<<16 | uint32(k) }

// New returns an FSM that consists of the given sub-machines, with empty state.
func New(log *zap.Logger, machines ...Machine) (*FSM, error) {
	f := &FSM{log: log, machines: slices.Clone(machines), kinds: make(map[uint32]kindRow)}
	slices.SortFunc(f.machines, func(a, b Machine) int { return int(a.ID()) - int(b.ID()) })
	f.mu.modified = make(map[ID]uint64)
	f.mu.changed = make(chan struct{})
	f.mu.stopped = make(chan struct{})
	for i, m := range f.machines {
		if m.ID() == 0 || i > 0 && f.machines[i-1].ID() == m.ID() {
			return nil, fmt.Errorf("create state machine: sub-machine %v is registered twice or has ID 0", m.ID())
		}
		for _, k := range m.Kinds() {
			key := kindKey(m.ID(), k.Number)
			if _, dup := f.kinds[key]; dup || k.Number == 0 || k.Since == 0 || k.New == nil ||
				int(k.MaxVersion) != 1+len(k.Later) {
				return nil, fmt.Errorf("create state machine: command %v/%d is invalid or registered twice", m.ID(), k.Number)
			}
			f.kinds[key] = kindRow{m, k}
		}
	}
	if invariants.Enabled {
		f.resetInvariants()
	}
	return f, nil
}

// Kinds lists the command table of every machine, in order.
func (f *FSM) Kinds() map[ID][]Kind {
	out := make(map[ID][]Kind)
	for _, m := range f.machines {
		out[m.ID()] = m.Kinds()
	}
	return out
}

// errUnknownIgnorable signals internally that an entry must be skipped.
var errUnknownIgnorable = errors.New("unknown command that can be ignored")

func (f *FSM) decode(b []byte) (kindRow, any, error) {
	e, err := ParseEnvelope(b)
	if err != nil {
		return kindRow{}, nil, err
	}
	return f.decodePayload(e)
}

func (f *FSM) decodePayload(e Envelope) (kindRow, any, error) {
	row, ok := f.kinds[kindKey(e.Machine, e.Kind)]
	if !ok || e.Version > row.k.MaxVersion {
		if e.Flags&FlagIgnorable != 0 {
			return kindRow{}, nil, errUnknownIgnorable
		}
		if !ok {
			return kindRow{}, nil, fmt.Errorf("unknown command %v/%d", e.Machine, e.Kind)
		}
		return kindRow{}, nil, fmt.Errorf("command %v/%s: unsupported version %d: this binary supports up to %d",
			e.Machine, row.k.Name, e.Version, row.k.MaxVersion)
	}
	if e.Version == 0 {
		return kindRow{}, nil, fmt.Errorf("command %v/%s: invalid version 0", e.Machine, row.k.Name)
	}
	cmd := row.k.New()
	if err := DecodeStrict(e.Payload, cmd); err != nil {
		return kindRow{}, nil, fmt.Errorf("command %v/%s: %w", e.Machine, row.k.Name, err)
	}
	return row, cmd, nil
}

func validate(cmd any) error {
	v, ok := cmd.(Validator)
	if !ok {
		return nil
	}
	err := v.Validate()
	if err == nil {
		return nil
	}
	var e *Error
	if errors.As(err, &e) {
		return e
	}
	return &Error{Kind: KindInvalid, Why: err.Error()}
}

// Check validates an entry on the proposing node before it is appended to the log. The entry must
// decode locally, pass its static validation, and be applicable by every voter. active is the
// active cluster format, and voters is the lowest format that any voter reported (see
// machines.Cluster.Formats).
func (f *FSM) Check(entry []byte, active, voters uint32) error {
	e, err := ParseEnvelope(entry)
	if err != nil {
		return &Error{Kind: KindInvalid, Op: "propose", Why: err.Error()}
	}
	row, cmd, err := f.decodePayload(e)
	switch {
	case errors.Is(err, errUnknownIgnorable):
		return &Error{Kind: KindInvalid, Op: "propose", Why: "this node does not support the command"}
	case err != nil:
		return &Error{Kind: KindInvalid, Op: "propose", Why: err.Error()}
	}
	if since := row.k.since(e.Version); since > 1 && (since > active || since > voters) {
		// Released nodes recognize this error by the words "needs cluster format".
		return &Error{
			Kind: KindRefused, Op: "propose", Object: row.k.Name,
			Why: fmt.Sprintf("needs cluster format %d, "+
				"but the active format is %d and the oldest voter supports up to %d", since, active, voters),
			Next: "upgrade clusterd on every node, then run clusteradm upgrade run",
		}
	}
	return validate(cmd)
}

// Apply implements raft.FSM; it returns a Result.
func (f *FSM) Apply(l *raft.Log) any {
	return f.ApplyEntry(l.Index, l.Data)
}

// ApplyEntry applies one log entry. An index at or below the applied index indicates a bug in the
// caller and stops the FSM.
func (f *FSM) ApplyEntry(index uint64, entry []byte) (res Result) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.stop != nil {
		return Result{Index: index, Err: f.mu.stop}
	}
	if index <= f.mu.applied {
		return Result{Index: index,
			Err: f.halt(index, fmt.Errorf("the entry's index is not above the applied index %d", f.mu.applied))}
	}
	row, cmd, err := f.decode(entry)
	switch {
	case errors.Is(err, errUnknownIgnorable):
		f.advance(index)
		return Result{Index: index}
	case err != nil:
		return Result{Index: index, Err: f.halt(index, err)}
	}
	if err := validate(cmd); err != nil {
		f.advance(index)
		return Result{Index: index, Err: err}
	}
	if invariants.Enabled {
		f.exemptFixtures()
		defer f.checkInvariants(row) // runs after the recovery below, so that a violation is fatal
	}
	// An unrecovered panic in a sub-machine would crash every node of the cluster in turn, and
	// again after each restart. A stopped node can still report its status.
	defer func() {
		if p := recover(); p != nil {
			res = Result{Index: index,
				Err: f.halt(index, fmt.Errorf("command %v/%s panicked: %v", row.m.ID(), row.k.Name, p))}
		}
	}()
	v, err := row.m.Apply(index, cmd)
	if err == nil {
		f.mu.modified[row.m.ID()] = index
		for _, t := range row.k.Touches {
			f.mu.modified[t] = index
		}
	}
	f.advance(index)
	return Result{Index: index, Value: v, Err: err}
}

// advance publishes a new applied index. The caller must hold f.mu.
func (f *FSM) advance(index uint64) {
	f.mu.applied = index
	close(f.mu.changed)
	f.mu.changed = make(chan struct{})
}

// halt stops the FSM from applying entries. The caller must hold f.mu.
func (f *FSM) halt(index uint64, cause error) *StopError {
	f.mu.stop = &StopError{Index: index, Cause: cause}
	close(f.mu.stopped)
	close(f.mu.changed)
	f.mu.changed = make(chan struct{})
	f.log.Error("state machine stopped", zap.Uint64("index", index), zap.Error(cause))
	return f.mu.stop
}

// View calls fn with the applied index and prevents changes to the state until fn returns. fn must
// not call the FSM or keep references into the state. The read methods of the sub-machines return
// copies.
func (f *FSM) View(fn func(applied uint64)) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	fn(f.mu.applied)
}

// Index returns the applied index. The state includes every command up to that index.
func (f *FSM) Index() uint64 {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.mu.applied
}

// Modified returns the index of the last entry that may have changed the sub-machine id, or 0 if
// there is none.
func (f *FSM) Modified(id ID) uint64 {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.mu.modified[id]
}

// Changed returns the applied index, the number of restores, and a channel that is closed when
// either advances or the FSM stops. It is level-triggered, so call Changed first, then read the
// state, and only then wait on the channel.
func (f *FSM) Changed() (applied, restores uint64, next <-chan struct{}) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.mu.applied, f.mu.restores, f.mu.changed
}

// Wait returns when every command up to index has been applied. index must come from Result.Index
// or raftlog.Node.ReadIndex, because entries that are not commands never advance the applied index.
func (f *FSM) Wait(ctx context.Context, index uint64) error {
	for {
		f.mu.RLock()
		applied, next, stop := f.mu.applied, f.mu.changed, f.mu.stop
		f.mu.RUnlock()
		if applied >= index {
			return nil
		}
		if stop != nil {
			return stop
		}
		select {
		case <-next:
		case <-ctx.Done():
			return fmt.Errorf("wait for Raft index %d (applied: %d): %w", index, applied, ctx.Err())
		}
	}
}

// Err returns a *StopError if the node has stopped applying entries, and nil otherwise.
func (f *FSM) Err() error {
	f.mu.RLock()
	defer f.mu.RUnlock()
	if f.mu.stop == nil {
		return nil
	}
	return f.mu.stop
}

// Stopped returns a channel that is closed when the node stops applying entries.
func (f *FSM) Stopped() <-chan struct{} {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.mu.stopped
}

// Hash returns the SHA-256 of the state of all sub-machines. It is equal on nodes that have applied
// the same entries.
func (f *FSM) Hash() ([sha256.Size]byte, error) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	h := sha256.New()
	var sum [sha256.Size]byte
	for _, m := range f.machines {
		s, err := section(m)
		if err != nil {
			return sum, err
		}
		var hdr [13]byte
		hdr[0] = byte(m.ID())
		binary.BigEndian.PutUint32(hdr[1:], sectionVersion(m, f.format()))
		binary.BigEndian.PutUint64(hdr[5:], uint64(len(s)))
		h.Write(hdr[:])
		h.Write(s)
	}
	h.Sum(sum[:0])
	return sum, nil
}

// As returns the value of r as a T, or r.Err if that is set. A value of another type indicates a
// bug and is reported as an error.
func As[T any](r Result) (T, error) {
	var zero T
	if r.Err != nil {
		return zero, r.Err
	}
	v, ok := r.Value.(T)
	if !ok {
		return zero, fmt.Errorf("the result of Raft entry %d has type %T, expected %v",
			r.Index, r.Value, reflect.TypeFor[T]())
	}
	return v, nil
}
