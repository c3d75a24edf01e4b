package target

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

// ResetSessions drops the matching sessions without sending a status for commands in progress. It
// returns the number of sessions once none of their commands is left in the backend.
func (s *Server) ResetSessions(match func(SessionInfo) bool) int {
	out := s.reset(match)
	for _, x := range out {
		<-x.drained
	}
	return len(out)
}

// EndSessions is like ResetSessions but does not wait. Commands may still be in the backend, and
// they get no status.
func (s *Server) EndSessions(match func(SessionInfo) bool) int { return len(s.reset(match)) }

func (s *Server) reset(match func(SessionInfo) bool) (out []*session) {
	for _, x := range s.list() {
		if match(x.info()) {
			x.end(errReset)
			out = append(out, x)
		}
	}
	return out
}

// Drain requests a logout on every connection of the matching sessions (RFC 7143 11.9.1, event 1).
// It resets the sessions that remain when within has elapsed or ctx is canceled. Once none of their
// commands is left in the backend, it returns the number of matching sessions and how many had to
// be reset. The caller must refuse new logins with Target.Offline.
func (s *Server) Drain(ctx context.Context, match func(SessionInfo) bool, within time.Duration) (drained, reset int) {
	var asked []*session
	for _, x := range s.list() {
		if !match(x.info()) {
			continue
		}
		asked = append(asked, x)
		for _, c := range x.connections() {
			c.queue(response{pdu: &iscsi.Async{Event: iscsi.AsyncLogoutRequest, Param1: c.cid,
				Param3: uint16(min((within+time.Second-1)/time.Second, 65535))}})
			c.kick()
		}
	}

	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	for _, x := range asked {
		select {
		case <-x.drained:
		case <-ctx.Done():
			select {
			case <-x.drained:
			default:
				reset++
				x.end(errNotDrained)
			}
		}
	}

	for _, x := range asked {
		<-x.drained
	}
	return len(asked), reset
}

var (
	errNotDrained = errors.New("the initiator did not log out after a logout request")
	errReset      = errors.New("session was reset")
	errCut        = errors.New("the initiator was fenced")
)

// UndrainedError means that initiators are fenced, but not all of their commands have ended.
type UndrainedError struct {
	// Volumes lists the volumes whose backing stores still have such commands. The fenced
	// initiators can no longer reach any other volume.
	Volumes []string
	Err     error // why the wait was abandoned

	sessions []*session
}

func (e *UndrainedError) Error() string {
	return fmt.Sprintf("the initiators' I/O on volumes %s has not completed: %v", strings.Join(e.Volumes, ", "), e.Err)
}

func (e *UndrainedError) Unwrap() error { return e.Err }

// Wait resumes waiting for the same commands and does not affect sessions that started since. It
// returns nil when the commands have ended, or else an UndrainedError.
func (e *UndrainedError) Wait(ctx context.Context) error { return drain(ctx, e.sessions) }

// drain waits until the commands of sessions that are ending have left the backend.
func drain(ctx context.Context, sessions []*session) error {
	for _, x := range sessions {
		select {
		case <-x.drained:
		case <-ctx.Done():
			return undrained(sessions, ctx.Err())
		}
	}
	return nil
}

func undrained(sessions []*session, err error) error {
	e := &UndrainedError{Err: err, sessions: sessions}
	for _, x := range sessions {
		x.mu.Lock()
		for _, t := range x.tasks {
			if t.lu != nil && !slices.Contains(e.Volumes, t.lu.volume) {
				e.Volumes = append(e.Volumes, t.lu.volume)
			}
		}
		x.mu.Unlock()
	}
	slices.Sort(e.Volumes)
	return e
}

// CutInitiator fences initiators. It drops their sessions, aborts their commands and removes their
// reservations and registrations. They cannot log in until a later Apply omits them from
// Config.Cut. CutInitiator returns nil once none of their commands is left in the backend, which is
// what a Cut acknowledgment promises. An UndrainedError means that the fence is in force but not
// yet drained.
func (s *Server) CutInitiator(ctx context.Context, names []string, epoch uint64) error {
	norm := make([]string, len(names))
	for i, n := range names {
		norm[i] = iscsi.NormalizeName(n)
	}

	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return ErrClosed
	}

	for _, n := range norm {
		s.cut[n] = max(s.cut[n], epoch)
	}

	s.mu.Unlock()
	var victims []*session
	for _, x := range s.list() {
		if slices.Contains(norm, x.name) {
			x.end(errCut)
			victims = append(victims, x)
		}
	}

	if err := drain(ctx, victims); err != nil {
		return fmt.Errorf("fence initiators %s at epoch %d: %w", strings.Join(norm, ", "), epoch, err)
	}
	s.mu.Lock()
	var us []*logicalUnit
	for _, u := range s.lus {
		us = append(us, u)
	}

	s.mu.Unlock()
	for _, u := range us {
		if err := u.stopSanitize(ctx, func(name string) bool { return slices.Contains(norm, name) }); err != nil {
			return fmt.Errorf("fence initiators %s at epoch %d: their SANITIZE of volume %s has not completed: %w",
				strings.Join(norm, ", "), epoch, u.volume, err)
		}
		r, err := u.res.Apply(ctx, pr.Request{Kind: pr.KindPurge, Names: norm})
		if err != nil {
			return fmt.Errorf("fence initiators %s at epoch %d: release their reservations on volume %s: %w",
				strings.Join(norm, ", "), epoch, u.volume, err)
		}
		s.notify(u, r.Notify)
	}
	return nil
}
