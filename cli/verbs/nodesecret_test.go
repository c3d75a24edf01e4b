package verbs

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

const record = `# BEGIN RECORD 2.1.8
node.name = iqn.2026-11.x:disks
node.session.auth.authmethod = None
node.session.timeo.replacement_timeout = 120
# END RECORD
`

func TestNodeSecret(t *testing.T) {
	t.Parallel()
	testproc.NeedRoot(t, "to take the lock of open-iscsi in /run/lock")
	sec := api.NodeSecret{APIVersion: api.Version, Node: "n2", Incarnation: 3, Initiator: "iqn.2026-11.x:node.n2",
		User: "iqn.2026-11.x:node.n2", Secret: "abcdefghijklmnop", Targets: []string{"iqn.2026-11.x:disks"}}
	f := newFake(t, map[string]any{"GET /v1/node-secret": sec, "POST /v1/node-secrets": api.Done{Message: "ok"}})
	dir := t.TempDir()
	want := "node.session.auth.authmethod = CHAP\nnode.session.auth.username = " +
		"iqn.2026-11.x:node.n2\nnode.session.auth.password = abcdefghijklmnop\n"
	if r := f.run(t, "", "node", "secret", "--iscsi-dir", dir); r.code != 0 || r.out != want || r.err != "" {
		t.Errorf("%+v", r)
	}
	if r := f.run(t, "", "node", "secret", "--iscsi-dir", dir, "--write"); r.code != 3 || strings.Contains(r.err, sec.Secret) {
		t.Errorf("%+v", r)
	}
	put := func(path, text string) string {
		p := filepath.Join(dir, path)
		if err := os.MkdirAll(filepath.Dir(p), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(p, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
		return p
	}
	put("initiatorname.iscsi", "## by hand\nInitiatorName=iqn.1993-08.org.debian:01:abc\n")
	ours, old := put("nodes/iqn.2026-11.x:disks/192.0.2.1,3260,1/default", record),
		put("nodes/iqn.2026-11.x:disks/192.0.2.2,3260,2/default", record)
	other := put("nodes/iqn.2001-04.com.other:x/192.0.2.1,3260,1/default", record)
	for _, secret := range []string{"abcdefghijklmnop", "0123456789abcdef"} { // the second replaces the first
		sec.Secret = secret
		f.answers["GET /v1/node-secret"] = sec
		r := f.run(t, "", "node", "secret", "--iscsi-dir", dir, "--write")
		if r.code != 0 || r.out != "" || strings.Contains(r.err, secret) ||
			!strings.Contains(r.err, "to 2 open-iscsi records") ||
			!strings.Contains(r.err, "open-iscsi uses the initiator name iqn.1993-08.org.debian:01:abc") {
			t.Errorf("%+v", r)
		}
		for _, p := range []string{ours, old} {
			b, err := os.ReadFile(p)
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(strings.Replace(record, "node.session.auth.authmethod = None\n",
				strings.Replace(want, "abcdefghijklmnop", secret, 1), 1), string(b)); diff != "" {
				t.Error(diff)
			}
			if st, err := os.Stat(p); err != nil || st.Mode().Perm() != 0o600 {
				t.Errorf("%v %v", st.Mode(), err)
			}
		}
	}
	if b, err := os.ReadFile(other); err != nil || string(b) != record {
		t.Errorf("the record of another SAN was changed: %s %v", b, err)
	}

	for _, c := range []struct {
		args []string
		code int
		body map[string]any
	}{
		{[]string{"on"}, 2, nil}, {[]string{"on", "n1", "--all"}, 2, nil},
		{[]string{"on", "n1", "n2"}, 0, map[string]any{"nodes": []any{"n1", "n2"}, "on": true}},
		{[]string{"off", "--all"}, 0, map[string]any{"all": true, "on": false}},
	} {
		before := len(f.requests())
		if r := f.run(t, "", append([]string{"node", "chap"}, c.args...)...); r.code != c.code {
			t.Errorf("%v: %+v", c.args, r)
		}
		if got := f.requests()[before:]; c.body != nil && (len(got) != 1 || !cmp.Equal(got[0].Body, c.body)) {
			t.Errorf("%v: %v", c.args, got)
		}
	}
}

// lockRecords waits while another process is writing the records.
func TestRecordLock(t *testing.T) {
	t.Parallel()
	lock := filepath.Join(t.TempDir(), "iscsi", "lock")
	unlock, err := lockRecords(t.Context(), lock)
	if err != nil {
		t.Fatal(err)
	}
	begin := time.Now()
	time.AfterFunc(50*time.Millisecond, unlock)
	again, err := lockRecords(t.Context(), lock)
	if err != nil || time.Since(begin) < 40*time.Millisecond {
		t.Errorf("locked twice: %v", err)
	}
	again()
}
