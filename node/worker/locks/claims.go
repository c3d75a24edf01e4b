package locks

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
)

// errMountRefused means that the cluster has refused the claim of a mount.
var errMountRefused = errors.New("mount refused")

// mountClaims claims the disk of each GFS2 filesystem before the kernel joins its lockspace, so that
// the claim also applies to a mount that bypasses the mount helper (SAFETY §5.20). The control
// process releases the claim after the unmount.
type mountClaims struct {
	w      *worker
	srv    requester
	runDir string
	taken  sync.Map // taken has the lockspaces whose current mount has its claim.
}

// opened forgets the claim of an earlier mount.
func (c *mountClaims) opened(space string) { c.taken.Delete(space) }

// take returns once the filesystem that uses a lockspace, if there is one, has its claim.
func (c *mountClaims) take(ctx context.Context, space string) error {
	s, _ := c.w.latest()
	if _, done := c.taken.Load(space); done {
		return nil
	}
	mounts, err := kernelstate.ListGFS2("/")
	if err != nil {
		return err
	}
	for _, m := range mounts {
		if m.Name != s.Cluster+":"+space { // the kernel rejects a lock table of another cluster
			continue
		}
		_, err := c.srv.Request(ctx, ipc.LocksClaim,
			ipc.ClaimRequest{Incarnation: s.Incarnation, Claim: m.Claim(rand.Text(), api.ClaimSharedMount)})
		if no := (*ipc.RefusedError)(nil); errors.As(err, &no) && no.Code == string(api.CodeRefused) {
			return fmt.Errorf("%w: %w", errMountRefused, err)
		}
		if err != nil {
			return err
		}
		c.awaitCrashReports(ctx)
	}
	c.taken.Store(space, true)
	return nil
}

// awaitCrashReports waits a few seconds until the kernel can report a panic, because the mount itself
// may meet the damage (SAFETY §5.23).
func (c *mountClaims) awaitCrashReports(ctx context.Context) {
	for end := c.w.clock.Now().Add(10 * time.Second); c.w.clock.Now() < end; {
		if _, err := os.Stat(filepath.Join(c.runDir, ipc.CrashReadyFile)); err == nil || c.w.clock.Sleep(ctx, 10*time.Millisecond) != nil {
			return
		}
	}
}
