package export

import (
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/network/sockname/socknametest"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func wantServed(t *testing.T, err error) {
	t.Helper()
	var served *ServedError
	if !errors.As(err, &served) || served.PID != strconv.Itoa(os.Getpid()) {
		t.Errorf("got %v, want a volume that this process serves", err)
	}
}

func TestAnotherUserCannotBlockAClaim(t *testing.T) {
	t.Parallel()
	volume := rand.Text()
	socknametest.Squat(t, claimName(volumeClaim(volume, "i")), 128)
	c, err := ClaimWithSecret(volume, "i", "secret")
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_, err = Claim(volume, "i")
	wantServed(t, err)
}

func TestClaimOfRelease020IsRespected(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	volume := rand.Text()
	old, err := net.Listen("unix", fmt.Sprintf("@blockhouse-export-%x", sha256.Sum256([]byte("volume "+volume+" for i"))))
	if err != nil {
		t.Fatal(err)
	}
	defer old.Close()
	_, err = ClaimWithSecret(volume, "i", "secret")
	wantServed(t, err)
}

func TestRootRespectsAUserWhoKnowsTheSecret(t *testing.T) {
	t.Parallel()
	volume := rand.Text()
	var users io.Closer
	socknametest.AsNobody(t, func() (err error) {
		users, err = ClaimWithSecret(volume, "i", "secret")
		return err
	})
	defer users.Close()
	_, err := ClaimWithSecret(volume, "i", "secret")
	wantServed(t, err)
	c, err := ClaimWithSecret(volume, "i", "another secret")
	if err != nil {
		t.Fatalf("the user guessed a wrong secret: %v", err)
	}
	_ = c.Close()
}
