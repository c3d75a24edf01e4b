package tgt

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// logsIn reports whether another host can log in with the given CHAP credentials.
func (s *side) logsIn(t *testing.T, iqn, user, secret string) bool {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	x, err := initiator.Login(ctx, s.portal, iqn, initiator.Config{InitiatorName: "iqn.2026-01.org.x:another",
		CHAP: &iscsi.CHAPCredentials{User: user, Secret: []byte(secret)}})
	if err != nil {
		t.Log(err)
		return false
	}
	if err := x.Close(); err != nil {
		t.Error(err)
	}
	return true
}

// wwid returns the WWID of the first LUN of the first target.
func wwid(t *testing.T, n *cluster.Node) string {
	t.Helper()
	st, err := n.Status()
	if err != nil || len(st.Targets) == 0 || len(st.Targets[0].LUNs) == 0 {
		t.Fatalf("%+v, %v", st.Targets, err)
	}
	return st.Targets[0].LUNs[0].WWID
}

// TestEditedFile checks that rereading targets.conf applies the edits in the file, keeps existing
// sessions, and preserves changes that were made with other commands.
func TestEditedFile(t *testing.T) {
	s, c := ours(t)
	const iqn = "iqn.2013-05.com.example:a"
	file := filepath.Join(t.TempDir(), "targets.conf")
	write := func(lines ...string) {
		text := "<target " + iqn + ">\n" + strings.Join(lines, "\n") + "\n</target>\n"
		if err := os.WriteFile(file, []byte(strings.ReplaceAll(text, "$DEV", s.dev)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	shown := func(want ...string) {
		t.Helper()
		dump := strings.Join(s.run(t, "tgt-admin --dump"), "\n")
		for _, w := range want {
			if not, ok := strings.CutPrefix(w, "not "); ok == strings.Contains(dump, not) {
				t.Errorf("want %q in\n%s", w, dump)
			}
		}
	}
	again := "tgt-admin -e -c " + file

	write("backing-store $DEV/sda5", "incominguser joe first-secret-1", "initiator-address 127.0.0.0/8", "MaxBurstLength 4096")
	s.expect(t, again, "")
	s.login(t, []string{iqn, "joe", "first-secret-1"})
	id := wwid(t, c.Nodes[0])

	// Changes that an administrator makes outside the file are preserved.
	s.expect(t, "tgtadm --op update --mode target --tid 1 -n FirstBurstLength -v 2048", "")
	write("backing-store $DEV/sda5", "backing-store $DEV/sda6", "incominguser joe second-secret",
		"initiator-address 127.0.0.0/8", "initiator-address 192.0.2.1")
	s.expect(t, again, "")
	shown("sda6", "initiator-address 192.0.2.1", "not MaxBurstLength", "FirstBurstLength 2048")
	if s.logsIn(t, iqn, "joe", "first-secret-1") || !s.logsIn(t, iqn, "joe", "second-secret") {
		t.Error("the new secret does not count")
	}

	// A LUN is not removed while a host is logged in.
	write("backing-store $DEV/sda5", "incominguser joe second-secret", "initiator-address 127.0.0.0/8")
	s.expect(t, again, "# LUN 2 of "+iqn+" is not changed, because hosts are logged in. Close their sessions, or add --force")
	shown("sda6", "not 192.0.2.1")
	s.logout(t)
	write("<backing-store $DEV/sda5>", "readonly 1", "write-cache off", "</backing-store>",
		"incominguser joe second-secret", "initiator-address 127.0.0.0/8")
	s.expect(t, again, "")
	shown("not sda6", "readonly 1", "write-cache off")

	// A recreated LUN is the same disk to hosts.
	write("backing-store $DEV/sda5", "incominguser joe third-secret-3", "initiator-address 127.0.0.0/8")
	s.expect(t, "tgt-admin --update ALL -c "+file, "")
	if !s.logsIn(t, iqn, "joe", "third-secret-3") || wwid(t, c.Nodes[0]) != id {
		t.Errorf("another disk, or no login: was %s, is %s", id, wwid(t, c.Nodes[0]))
	}

	// A host that has no record of the file's previous contents does not guess what was edited.
	if err := os.Remove(filepath.Join(c.Nodes[0].Run, "imported-targets.json")); err != nil {
		t.Fatal(err)
	}
	write("backing-store $DEV/sda5", "incominguser joe fourth-secret", "initiator-address 127.0.0.0/8", "MaxBurstLength 8192")
	s.expect(t, again, "# Target "+iqn+" differs from "+file+
		" in: MaxBurstLength, the secret of joe. To apply the file, run tgt-admin --update "+iqn+" -c "+file)
	if !s.logsIn(t, iqn, "joe", "third-secret-3") {
		t.Error("the secret was changed")
	}

	// A failure partway through leaves no partial target behind, and does not change a secret that
	// other targets use.
	const other = "iqn.2013-05.com.example:b"
	file = filepath.Join(t.TempDir(), "b.conf")
	again = "tgt-admin -e -c " + file
	text := "<target " + other + ">\nbacking-store " + s.dev + "/sda7\nbacking-store volume:none\n</target>\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := strings.Join(s.run(t, again), "\n"); !strings.Contains(got, `volume "none" not found`) ||
		!strings.Contains(got, other+" was removed again") {
		t.Errorf("%s", got)
	}
	text = "<target " + other + ">\nbacking-store " + s.dev + "/sda7\nincominguser joe another-secret\n</target>\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := strings.Join(s.run(t, again), "\n"); !strings.Contains(got,
		"account joe already exists with a different secret, which hosts use to log in to "+iqn) {
		t.Errorf("%s", got)
	}
	st, err := c.Nodes[0].Status()
	if err != nil || len(st.Targets) != 1 || len(st.Volumes) != 1 {
		t.Errorf("%+v %+v, %v", st.Targets, st.Volumes, err)
	}

	// The rules of a new target cause no warning, but an edit that removes its last name does.
	write("incominguser joe third-secret-3", "initiator-address 127.0.0.0/8", "initiator-name iqn.2026-01.org.x:me")
	s.expect(t, "tgt-admin --update "+iqn+" -c "+file, "")
	write("incominguser joe third-secret-3", "initiator-address 127.0.0.0/8")
	if got := strings.Join(s.run(t, again), "\n"); !strings.Contains(got, "admits more initiators than before") {
		t.Errorf("%s", got)
	}
}
