package export

import (
	"crypto/hmac"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/network/sockname"
)

// dying is how long a killed process may take to release its claims.
const dying = 2 * time.Second

// ServedError wraps ErrTaken and identifies the process that holds the claim. PID is "?" if it is
// unknown.
type ServedError struct{ PID string }

func (e *ServedError) Error() string {
	return fmt.Sprintf("%v: process %s is serving the volume", ErrTaken, e.PID)
}

func (e *ServedError) Unwrap() error { return ErrTaken }

// Claim makes this the only process of its machine that uses a volume under an initiator's name,
// until the claim is closed or the process exits. If another process has the claim, the error is
// a *ServedError. Root ignores the claims of other users, because any user can make one.
func Claim(volume, initiator string) (io.Closer, error) {
	return claim(volumeClaim(volume, initiator), nil)
}

// ClaimWithSecret is like Claim, but root also respects the claim of another user who made it with
// the same secret. Local users can read a hash of the secret, so the secret must be random.
func ClaimWithSecret(volume, initiator, secret string) (io.Closer, error) {
	what := volumeClaim(volume, initiator)
	// A user proves knowledge of the secret by binding a second name. That name includes the user
	// ID, so it is useless to other users who see it.
	proofName := func(uid uint32) string {
		mac := hmac.New(sha256.New, []byte(secret))
		fmt.Fprintf(mac, "%d %s", uid, what)
		return fmt.Sprintf("@blockhouse-export-proof-%x", mac.Sum(nil))
	}
	c, err := claim(what, func(uid uint32) bool {
		owner, err := sockname.Owner(proofName(uid))
		return err == nil && owner.Uid == uid
	})
	if err != nil || os.Geteuid() == 0 {
		return c, err
	}
	proof, err := sockname.ListenAbstract(proofName(uint32(os.Geteuid())))
	if err != nil {
		return nil, errors.Join(fmt.Errorf("claim %s: %w", what, err), c.Close())
	}
	return closers{drain(proof, proof), c}, nil
}

func (e *Export) claim(volume, initiator string) error {
	c, err := Claim(volume, initiator)
	if err == nil {
		e.claims = append(e.claims, c)
	}
	return err
}

func volumeClaim(volume, initiator string) string { return "volume " + volume + " for " + initiator }

// claimName returns the abstract name of a claim. All releases must use the same name.
func claimName(what string) string {
	return fmt.Sprintf("@blockhouse-export-%x", sha256.Sum256([]byte(what)))
}

// claim takes a lock that one process of this machine can hold. sockname.Acquire explains trusted.
func claim(what string, trusted func(uid uint32) bool) (io.Closer, error) {
	for began := time.Now(); ; time.Sleep(dying / 20) {
		l, err := sockname.Acquire(claimName(what), trusted)
		var held *sockname.HeldError
		switch {
		case err == nil && l.Listener == nil:
			return l, nil
		case err == nil:
			return drain(l.Listener, l), nil
		case !errors.As(err, &held):
			return nil, fmt.Errorf("claim %s: %w", what, err)
		case time.Since(began) < dying:
		case held.PID == 0:
			return nil, &ServedError{"?"}
		default:
			return nil, &ServedError{strconv.Itoa(held.PID)}
		}
	}
}

// drained is a listener whose connections are closed as they arrive.
type drained struct {
	owner io.Closer
	done  chan struct{}
}

// drain keeps the listen queue of l empty, because other processes identify the holder of a claim
// by connecting. Closing the result closes owner, which must close l.
func drain(l net.Listener, owner io.Closer) io.Closer {
	d := &drained{owner, make(chan struct{})}
	go func() {
		defer close(d.done)
		for {
			c, err := l.Accept()
			switch {
			case err == nil:
				_ = c.Close()
			case errors.Is(err, net.ErrClosed):
				return
			default: // The process is out of file descriptors.
				time.Sleep(dying / 20)
			}
		}
	}()
	return d
}

// Close implements io.Closer.
func (d *drained) Close() error {
	err := d.owner.Close()
	<-d.done
	return err
}

// closers closes several things in order.
type closers []io.Closer

// Close implements io.Closer.
func (all closers) Close() (err error) {
	for _, c := range all {
		err = errors.Join(err, c.Close())
	}
	return err
}
