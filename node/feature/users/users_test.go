package users

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	records "github.com/blockhouse-san/blockhouse/membership/fsm/access"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestThrottle(t *testing.T) {
	t.Parallel()
	var th throttle
	now := env.Boot(time.Hour)
	try := func(address, name string, fail bool) time.Duration {
		t.Helper()
		a, ok := th.begin(now, address, name)
		if !ok {
			t.Fatalf("the attempt from %s is refused", address)
		}
		now = now.Add(a.wait)
		a.end(now, fail)
		return a.wait
	}
	for range 20 {
		if wait := try("192.0.2.1", "ann", false); wait != 0 {
			t.Fatalf("a correct password waits for %v", wait)
		}
	}
	var waits []time.Duration
	for range 10 {
		waits = append(waits, try("2001:db8::"+fmt.Sprint(len(waits)+1), "ann", true)/time.Second)
	}
	if want := []time.Duration{0, 0, 0, 0, 0, 1, 2, 4, 8, 8}; !slices.Equal(waits, want) {
		t.Errorf("the delays are %d s, want %d s", waits, want)
	}
	if wait := try("2001:db8::99", "bob", true); wait != longestDelay {
		t.Errorf("another name from the same network waits for %v", wait)
	}

	// Parallel guesses fill the queue, which must not lock out a user at another address.
	admitted := 0
	for range 100 {
		if _, ok := th.begin(now, "2001:db8::1", "ann"); ok {
			admitted++
		}
	}
	if admitted != 2 {
		t.Errorf("%d parallel guesses are admitted", admitted)
	}
	if wait := try("192.0.2.1", "ann", false); wait != time.Second {
		t.Errorf("the user waits for %v", wait)
	}
	now = now.Add(longestQueue + failureMemory + time.Second)
	if wait := try("2001:db8::1", "ann", true); wait != 0 || len(th.records) != 2 {
		t.Errorf("after a pause, an attempt waits for %v and there are %d records", wait, len(th.records))
	}
}

func TestCodeOfRFC6238(t *testing.T) {
	t.Parallel()
	const secret = "GEZDGNBVGY3TQOJQGEZDGNBVGY3TQOJQ" // the SHA-1 key of appendix B
	const step = 1111111109 / stepSeconds
	for offset, want := range map[int64]uint64{-60: 0, -30: step, 0: step, 30: step, 60: 0} {
		if got := stepOf(secret, "081 804", time.Unix(1111111109+offset, 0)); got != want {
			t.Errorf("%d s later, the code has step %d, want %d", offset, got, want)
		}
	}
}

func TestQRPathStartsWithTheFinderPattern(t *testing.T) {
	t.Parallel()
	size, path, err := qrPath("A")
	if err != nil || size != 21+8 || !strings.HasPrefix(path, "M4 4h1v1h-1zM5 4h") || strings.Contains(path, "M5 5h") {
		t.Errorf("size %d, path %.40s, error %v", size, path, err)
	}
}

type fixedClock struct {
	env.Clock
	now time.Time
}

func (c fixedClock) Wall() time.Time { return c.now }

func TestRecentPassword(t *testing.T) {
	t.Parallel()
	s := &session{Session: records.Session{Verified: time.Unix(1e9, 0)}}
	for age, want := range map[time.Duration]bool{10 * time.Minute: true, 10*time.Minute + time.Second: false} {
		u := new(Users)
		u.Clock = fixedClock{now: s.Verified.Add(age)}
		if err := u.requireRecentPassword(s); (err == nil) != want {
			t.Errorf("after %v: %v", age, err)
		}
	}
	for _, d := range []*api.Declaration{api.RouteConfirmFence.Declaration, api.RouteCreateToken.Declaration,
		api.RouteCreateWebLink.Declaration, api.RouteSetUser.Declaration, api.RouteRenewCredential.Declaration,
		api.RouteCreateTenant.Declaration, api.RouteCreateTenantToken.Declaration, api.RouteCreateHost.Declaration,
		api.RouteCreateShareUser.Declaration, api.RouteAddService.Declaration, api.RouteEditService.Declaration,
		api.RouteSetFenceDevice.Declaration, api.RouteAddReceiver.Declaration, api.RouteAttachDisk.Declaration} {
		old := &session{Session: records.Session{User: "ann", Verified: time.Unix(1e9, 0)}}
		u := new(Users)
		u.Clock = fixedClock{now: old.Verified.Add(11 * time.Minute)}
		r := httptest.NewRequestWithContext(context.WithValue(t.Context(), sessionKey{}, old), d.Method, d.Path,
			strings.NewReader(`{"confirm":"absolutely","epoch":1,"reason":"unplugged"}`))
		if err := u.checkBrowser(httptest.NewRecorder(), r, d); err == nil || api.AsError(err).Reason != api.ReasonPasswordRequired {
			t.Errorf("%s, 11 minutes after the password: %v", d.Pattern(), err)
		}
	}
}

func TestOverridesNeedARecentPassword(t *testing.T) {
	t.Parallel()
	for _, r := range api.Routes {
		d := r.Declaration()
		if r.In == nil || d.Browser != api.BrowserUnlocked {
			continue
		}
		_, hasForce := reflect.TypeOf(r.In).FieldByName("Force")
		if hasForce != overrides(r, []byte(`{"FORCE":true} trailing`)) || overrides(r, []byte(`{}`)) {
			t.Errorf("%s: a forced request, and only that, must count as an override", r.Pattern())
		}
	}

	old := &session{Session: records.Session{User: "ann", Verified: time.Unix(1e9, 0)}}
	u := new(Users)
	u.Clock = fixedClock{now: old.Verified.Add(11 * time.Minute)}
	d := api.RouteVerifyVolume.Declaration
	r := httptest.NewRequestWithContext(context.WithValue(t.Context(), sessionKey{}, old), d.Method, d.Path,
		strings.NewReader(`{"from":"n2"}`))
	if err := u.checkBrowser(httptest.NewRecorder(), r, d); err == nil || api.AsError(err).Reason != api.ReasonPasswordRequired {
		t.Errorf("choosing the winning replica 11 minutes after the password: %v", err)
	}
}

func TestOperatorIsAlwaysTheUser(t *testing.T) {
	t.Parallel()
	checked := 0
	for _, r := range api.Routes {
		if r.In == nil {
			continue
		}
		if _, has := reflect.TypeOf(r.In).FieldByName("Operator"); !has {
			continue
		}
		for _, given := range []string{``, `null`, `{"operator":"x"}`, `{"operator":"x","OPERATOR":"y","oPerator":"z"}`} {
			body, err := withOperator(r, []byte(given), "ann")
			var got struct{ Operator string }
			checked++
			if err != nil || json.Unmarshal(body, &got) != nil || got.Operator != "ann" {
				t.Errorf("%s: %s becomes %s: %v", r.Pattern(), given, body, err)
			}
		}
	}
	if checked == 0 {
		t.Error("no route has an operator")
	}
}

func TestSelfSignedCertificateIsKept(t *testing.T) {
	t.Parallel()
	dir, now := t.TempDir(), time.Now()
	fingerprint := func(at time.Time, hosts ...string) string {
		_, about, err := (&certificateStore{dataDir: dir}).current(t.Context(), hosts, at)
		if err != nil {
			t.Fatal(err)
		}
		return about.Fingerprint
	}
	first := fingerprint(now, "node_1", "192.0.2.1", "2001:db8::1")
	if fingerprint(now.Add(time.Hour), "node_1", "2001:db8::1") != first {
		t.Error("a restart has replaced the certificate")
	}
	second := fingerprint(now, "san.example.org")
	if second == first || fingerprint(now.Add(selfSignedLife-time.Hour), "san.example.org") == second {
		t.Error("the certificate is not replaced for a new name, or before its expiry")
	}
}
