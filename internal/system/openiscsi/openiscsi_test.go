package openiscsi

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/files/textfile/textfiletest"
)

func TestInitiatorName(t *testing.T) {
	t.Parallel()
	const name = "iqn.1993-08.org.debian:01:abc"
	for text, want := range map[string]string{
		"## a comment\nInitiatorName=" + name + "\n": name,
		"InitiatorName = " + name + " \r\n":          name,
		"\ufeffInitiatorName\t=\t" + name:            name,
		"#InitiatorName=iqn.old\nInitiatorName=new":  "new",
		"InitiatorName=\n":                           "",
		"# GenerateName=yes\n":                       "",
		name:                                         "",
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "initiatorname.iscsi"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := InitiatorName(dir); got != want || (err == nil) != (want != "") {
			t.Errorf("%q: %q, %v; want %q", text, got, err, want)
		}
	}
	if _, err := InitiatorName(t.TempDir()); err == nil {
		t.Error("a missing file has a name")
	}
}

func TestForms(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	textfiletest.Check(t, "## a name\nInitiatorName=iqn.1993-08.org.debian:01:abc\n", "#", "", func(file []byte) (string, error) {
		if err := os.WriteFile(filepath.Join(dir, "initiatorname.iscsi"), file, 0o600); err != nil {
			t.Fatal(err)
		}
		return InitiatorName(dir)
	})
}
