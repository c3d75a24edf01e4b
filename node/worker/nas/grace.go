package nas

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// graceSeconds is how long clients have to begin reclaiming their locks. nfsd ends its grace period
// as soon as all clients are back. It extends the period by a second at a time while clients are
// reclaiming. A Linux client repeats a blocked open after 12.7 s, and then only after 25.5 s, so
// one more second would double the stall that an absent client causes.
const graceSeconds = 11

// These files contain "N" during a grace period. Writing "Y" ends it.
const (
	nfsdGraceFile  = nfsdDir + "/v4_end_grace"
	lockdGraceFile = "/proc/fs/lockd/nlm_end_grace"
)

// lockdGrace returns how long NFSv3 clients have to reclaim their locks. It must be called before
// sm-notify, which deletes the record of each client that it has notified.
func lockdGrace() time.Duration {
	if holders, _ := filepath.Glob(statdDir + "/sm*/*"); len(holders) == 0 { // the pattern is valid
		return 0
	}
	return graceSeconds * time.Second
}

// endLockdGrace ends the grace period of lockd after a delay. Its length cannot be configured for
// one network namespace, and is 50 seconds by default.
func endLockdGrace(ctx context.Context, delay time.Duration) {
	if !sleep(ctx, delay) {
		return
	}
	if err := writeKernel(lockdGraceFile, "Y"); err != nil {
		fmt.Fprintln(os.Stderr, "end the grace period of lockd:", err)
	}
}

// awaitReclaims waits until NFS clients can no longer reclaim a lock in a share that is also served
// over SMB. The kernel does not apply the grace period to smbd, whose clients could take such a lock.
func (s *server) awaitReclaims(ctx context.Context) error {
	mixed := false
	for _, share := range s.readyShares().Shares {
		mixed = mixed || share.SMB && len(share.NFS) > 0
	}
	for mixed && (inGrace(nfsdGraceFile) || s.NFS3 && inGrace(lockdGraceFile)) {
		if !sleep(ctx, 100*time.Millisecond) {
			return ctx.Err()
		}
	}
	return nil
}

func inGrace(file string) bool {
	state, _ := os.ReadFile(file) // a server that is not running has no grace period
	return bytes.HasPrefix(state, []byte("N"))
}
