package users

import (
	"context"
	"crypto/x509"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/feature/access"
)

// stalledBrowser accepts no response until resume is closed.
type stalledBrowser struct {
	http.ResponseWriter
	resume chan struct{}
}

func (b stalledBrowser) Write(p []byte) (int, error) {
	<-b.resume
	return len(p), nil
}

func TestFewReadsAreComputedAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		u := &Users{access: new(access.Access)}
		var begun atomic.Int32
		var wg sync.WaitGroup
		computed, resume := make(chan struct{}), make(chan struct{})
		// read sends 20 reads to the leader, as a follower does.
		read := func(user string, role pki.Role, want int32) {
			t.Helper()
			caller := httpapi.Caller{ID: pki.Identity{Role: pki.Node}, Certificate: httpapi.Certificate{Role: role},
				Principal: api.Principal{Kind: api.KindUser, Name: user, Role: api.RoleAdmin}}
			before := begun.Load()
			for range 20 {
				r := httpapi.WithCaller(httptest.NewRequest(http.MethodGet, api.PathStatus, nil), caller)
				wg.Go(func() {
					u.Serve(stalledBrowser{httptest.NewRecorder(), resume}, r, api.RouteGetStatus.Declaration,
						httpapi.Handler(func(*http.Request) (any, error) {
							begun.Add(1)
							<-computed
							return api.Done{}, nil
						}))
				})
			}
			synctest.Wait()
			if got := begun.Load() - before; got != want {
				t.Errorf("%d reads of %s have begun, want %d", got, user, want)
			}
		}
		read("ann", httpapi.RoleSession, readsPerUser)
		read("bob", httpapi.RoleSession, readsPerNode-readsPerUser)
		read("eve", httpapi.RoleSession, 0)
		read("script", pki.User, 20)
		close(computed)
		synctest.Wait()
		if got := begun.Load(); got != 80 {
			t.Errorf("only %d reads have begun while the browsers accept no response", got)
		}
		close(resume)
		wg.Wait()
	})
}

func TestSessionsShareTheBudgetOfTheirUser(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var l limits
		for i := range changeBurst + 1 {
			release, err := l.admit("ann", true)
			if (err == nil) != (i < changeBurst) {
				t.Fatalf("change %d: %v", i, err)
			} else if err == nil {
				release()
			}
		}
		for i := range maxRunning + 1 {
			if _, err := l.admit("ann", false); (err == nil) != (i < maxRunning) {
				t.Fatalf("read %d: %v", i, err)
			}
		}
		if _, err := l.admit("bob", true); err != nil {
			t.Errorf("another user is refused: %v", err)
		}
	})
}

func TestWrongCodesAreLimited(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var l limits
		expect := func(when, stamp, request string, want int) {
			t.Helper()
			got := 0
			for range 100 {
				if _, ok := l.admitCode("ann", stamp, request); ok {
					got++
				}
			}
			if got != want {
				t.Errorf("%s, %d guesses are verified, want %d", when, got, want)
			}
		}
		expect("at first", "old", "login", wrongCodeBurst)
		expect("with a link", "old", "enter", wrongCodeBurst)
		time.Sleep(2*wrongCodeEvery + time.Second)
		correct, _ := l.admitCode("ann", "old", "login")
		expect("after a pause", "old", "login", 1)
		correct()
		expect("after a correct code", "old", "login", wrongCodeBurst)
		expect("with a new password", "new", "login", wrongCodeBurst)
	})
}

func TestBlockedCertificateFileBlocksNothingElse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		file := filepath.Join(dir, "both.pem")
		both, err := selfSign([]string{"n1"}, time.Now())
		if err == nil {
			err = os.WriteFile(file, both, 0o600)
		}
		s := &certificateStore{dataDir: dir, read: readPEM}
		if err == nil {
			err = s.selectFiles(t.Context(), api.WebCertificateSet{CertFile: file, KeyFile: file}, time.Now())
		}
		if err == nil {
			_, _, err = s.current(t.Context(), nil, time.Now())
		}
		if err != nil {
			t.Fatal(err)
		}

		var reads atomic.Int32
		thaw := make(chan struct{})
		defer close(thaw)
		s.read = func(string) ([]byte, error) {
			reads.Add(1)
			<-thaw
			return nil, os.ErrNotExist
		}
		closing, cancel := context.WithCancel(t.Context())
		cancel()
		for ctx, want := range map[context.Context]time.Duration{t.Context(): longestRead, closing: 0} {
			began := time.Now()
			_, about, err := s.current(ctx, nil, began)
			if err != nil || about.File != file || about.Error == "" || time.Since(began) != want {
				t.Errorf("after %v, the certificate is %+v: %v", time.Since(began), about, err)
			}
		}
		if reads.Load() != 1 {
			t.Errorf("%d threads are blocked", reads.Load())
		}
	})
}

func TestShortLivedCertificateIsNotAlwaysOverdue(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	for life, want := range map[time.Duration]time.Duration{6 * day: day, 90 * day: 14 * day} {
		expires := time.Unix(1e9, 0)
		p := keyPair{leaf: &x509.Certificate{NotBefore: expires.Add(-life), NotAfter: expires}}
		if got := expires.Sub(p.overdue()); got != want {
			t.Errorf("with a lifetime of %v, status warns %v before the expiry, want %v", life, got, want)
		}
	}
}
