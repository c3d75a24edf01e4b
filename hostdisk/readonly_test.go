package hostdisk

import "testing"

func TestMountOptionsOfAReadOnlyDisk(t *testing.T) {
	t.Parallel()
	for options, want := range map[string]string{"": "ro", "noatime": "noatime,ro", "ro,noatime": "ro,noatime"} {
		w := Wish{ReadOnly: true, Options: options}
		if err := w.applyReadOnly(); err != nil || w.Options != want {
			t.Errorf("%q: got %q, %v; want %q", options, w.Options, err, want)
		}
	}
	for _, w := range []Wish{{ReadOnly: true, Mkfs: "ext4"}, {ReadOnly: true, Options: "noatime,rw"}} {
		if w.applyReadOnly() == nil {
			t.Errorf("%+v is accepted", w)
		}
	}
}

func TestOnlyTheExpectedFilesystemIsMounted(t *testing.T) {
	t.Parallel()
	for found, accepted := range map[string]bool{"ext4": true, "xfs": false, "gfs2": false} {
		if err := (&Wish{Filesystem: "ext4"}).checkFilesystem(&Disk{Filesystem: found}); (err == nil) != accepted {
			t.Errorf("%s: got %v", found, err)
		}
		if err := new(Wish).checkFilesystem(&Disk{Filesystem: found}); err != nil {
			t.Errorf("%s without an expected type: %v", found, err)
		}
	}
}
