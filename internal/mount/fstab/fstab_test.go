package fstab

import (
	"os"
	"path/filepath"
	"reflect"
	"testing"
)

func TestRead(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	if got := Read(root); got != nil {
		t.Errorf("a host without fstab has %+v", got)
	}
	const table = "# /dev/old /old gfs2 defaults\n\n  /dev/vg0/data\t/srv/my\\040data/  gfs2 _netdev,context=\"a,b\" 0 0\r\n" +
		"UUID=1 /short gfs2\nbroken\n"
	if err := os.Mkdir(filepath.Join(root, "etc"), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(root, "etc/fstab"), []byte(table), 0o600); err != nil {
		t.Fatal(err)
	}
	want := []Entry{{"/dev/vg0/data", "/srv/my data", "gfs2", []string{"_netdev", `context="a,b"`}}, {"UUID=1", "/short", "gfs2", nil}}
	if got := Read(root); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
