package gfs

import (
	"bytes"
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
)

// TestSecretsStayHidden checks that the secret in a URL reaches the initiator but appears in no
// output.
func TestSecretsStayHidden(t *testing.T) {
	img := filepath.Join(t.TempDir(), "img")
	if err := os.WriteFile(img, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(img, 256<<20); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{
		{"-j1", "-p", "lock_nolock"},
		{"-j1", "-p", "lock_nolock", "--json"},
		{"-j99999", "-p", "lock_nolock"}, // refused
	} {
		const url = "iscsi://bob%correct-horse@h/iqn.2026-01.x:t/1?target_user=t&target_password=battery-staple"
		var out bytes.Buffer
		opened := ""
		a := &App{Now: time.Now, In: strings.NewReader("y\n"), Out: &out, Err: &out, Openers: map[string]Opener{
			"iscsi": func(_ context.Context, target string, write bool) (disk.Device, error) {
				opened = target
				return disk.Open(img, write)
			},
		}}
		a.Run(t.Context(), "mkfs-gfs", append(args, url))
		if opened != "" && opened != url {
			t.Errorf("%v: opened %s", args, opened)
		}
		if s := out.String(); strings.Contains(s, "horse") || strings.Contains(s, "staple") ||
			opened != "" && !strings.Contains(s, "bob%…@h") {
			t.Errorf("%v: %s", args, s)
		}
	}
}

func TestSecretFromFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "s")
	if err := os.WriteFile(file, []byte("correct-horse\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv(EnvSecretFile, file)
	for in, want := range map[string]string{
		"iscsi://bob@h:3260/iqn.2026-01.x:t/1": "iscsi://bob%correct-horse@h:3260/iqn.2026-01.x:t/1",
		"iscsi://bob%own@h/iqn.2026-01.x:t/1":  "iscsi://bob%own@h/iqn.2026-01.x:t/1",
		"iscsi://h/iqn.2026-01.x:t@a/1":        "iscsi://h/iqn.2026-01.x:t@a/1",
	} {
		if got, err := withSecret(in); got != want || err != nil {
			t.Errorf("%s: %s %v", in, got, err)
		}
	}
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := withSecret("iscsi://bob@h/iqn.2026-01.x:t/1"); err == nil {
		t.Error("an empty secret was taken")
	}
}

// TestColonHidden checks that a password after a colon is redacted, and that the colon in an
// initiator name is not mistaken for one.
func TestColonHidden(t *testing.T) {
	for url, want := range map[string]string{
		"iscsi://iqbal:correct-horse@h/iqn.2026-01.x:t/1":    "iscsi://iqbal:…@h/iqn.2026-01.x:t/1",
		"iscsi://iqn.2026-01.x:host@h/iqn.2026-01.x:t/1":     "iscsi://iqn.2026-01.x:host@h/iqn.2026-01.x:t/1",
		"iscsi://iqn.2026-01.x:host%pw@h/iqn.2026-01.x:t/1":  "iscsi://iqn.2026-01.x:host%…@h/iqn.2026-01.x:t/1",
		"iscsi://h:3260/iqn.2026-01.x:t/1?target_password=p": "iscsi://h:3260/iqn.2026-01.x:t/1?target_password=…",
	} {
		var b strings.Builder
		out, _ := HideSecrets([]string{url}, &b, &b)
		if _, err := io.WriteString(out, url); err != nil || b.String() != want {
			t.Errorf("%s is shown as %s, %v", url, b.String(), err)
		}
	}
}
