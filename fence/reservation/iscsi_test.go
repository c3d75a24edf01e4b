package reservation

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestRefusesTheURLOfADiskOfTheKernel(t *testing.T) {
	t.Parallel()
	sys := t.TempDir()
	session := filepath.Join(sys, "class/iscsi_session/session3")
	err := errors.Join(os.MkdirAll(filepath.Join(session, "device/target2:0:0/2:0:0:11/block/sdb"), 0o755),
		os.WriteFile(filepath.Join(session, "targetname"), []byte("iqn.2026-01.org.example:array\n"), 0o644))
	if err != nil {
		t.Fatal(err)
	}
	for name, refused := range map[string]bool{
		"iscsi://192.0.2.7/iqn.2026-01.org.example:array/11": true,
		"iscsi://192.0.2.7/iqn.2026-01.org.example:array/1":  false,
		"iscsi://192.0.2.7/iqn.2026-01.org.example:other/11": false,
		"/dev/sdb": false,
	} {
		if err := refuseKernelDisk(sys, name); (err != nil) != refused || refused && !strings.Contains(err.Error(), "/dev/sdb") {
			t.Errorf("%s: got the error %v, want a refusal: %v", name, err, refused)
		}
	}
}
