package gfs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
)

// ErrInUse means that some node has the filesystem mounted, or may have.
var ErrInUse = errors.New("in use")

// inUse is an ErrInUse with a custom message, and optionally with the next step.
type inUse struct{ why, next string }

func (e *inUse) Error() string {
	if e.next == "" {
		return e.why
	}
	return e.why + "\nnext: " + e.next
}

func (e *inUse) Is(target error) bool { return target == ErrInUse }

func inUsef(format string, x ...any) error { return &inUse{why: fmt.Sprintf(format, x...)} }

// RefuseMounted returns an ErrInUse if this host has the target mounted.
func RefuseMounted(target string) error {
	if m, is := mounted(target); is {
		return inUsef("%s is mounted on %s: unmount it on every node first", m.Source, m.Point)
	}
	return nil
}

// ErrUndecided means that the cluster cannot tell whether a disk is in use.
var ErrUndecided = errors.New("cannot check whether a node uses the disk")

// mountedBy returns an error if, according to the result of a status request, any node has or may
// have a filesystem with this lock table mounted. A node that is lost but not yet fenced may still
// write, so its last known mounts count. A cluster below format 4 offers no other check.
func mountedBy(st api.Status, failed error, table string) error {
	const confirm = "or use --" + evenMounted + " if you are sure that no node has the filesystem mounted"
	if failed != nil {
		return fmt.Errorf("%w: %w\nnext: start clusterd, %s", ErrUndecided, failed, confirm)
	}
	var by []string
	for _, n := range st.Nodes {
		if slices.Contains(n.Mounts, table) && n.State != api.NodeFenced && n.State != api.NodeLeft {
			by = append(by, n.Name)
		}
	}
	switch {
	case len(by) > 0:
		return &inUse{table + " is mounted on " + strings.Join(by, ", "),
			"unmount it there first; if this disk is only a copy, repeat the command with --" + evenMounted}
	case st.Stale && st.Health != api.HealthUninit:
		return fmt.Errorf("%w, because the cluster has no leader\nnext: see clusteradm status, %s", ErrUndecided, confirm)
	}
	return nil
}

// refuseTableInUse returns an error if a mounted filesystem has the lock table. A second filesystem
// with that table could not be mounted.
func (a *App) refuseTableInUse(ctx context.Context, table string) error {
	if a.confirmed || table == "" || !a.onNode() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()
	st, err := a.Status(ctx)
	return mountedBy(st, err, table)
}
