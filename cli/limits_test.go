package cli_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/cli"
	"github.com/blockhouse-san/blockhouse/config"
)

// TestReadersRefuseADiskImage gives an image to each command that reads a file, by name and on the
// standard input. The image is small enough for a reader without a limit to fail this test cleanly.
func TestReadersRefuseADiskImage(t *testing.T) {
	dir := t.TempDir()
	image, including := filepath.Join(dir, "disk.img"), filepath.Join(dir, "targets.conf")
	if err := errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, 64<<20),
		os.WriteFile(including, []byte("include disk.img\n"), 0o600)); err != nil {
		t.Fatal(err)
	}
	t.Setenv("BLOCKHOUSE_SOCKET", filepath.Join(dir, "absent.sock"))
	const want = "its size is 64 MiB and the limit is"
	for _, command := range []string{
		"config check IMAGE",
		"config check -",
		"config import IMAGE",
		"init --restore IMAGE",
		"cluster recover IMAGE",
		"cluster save " + filepath.Join(dir, "saved") + " --passphrase-file IMAGE",
		"account create a --secret-file IMAGE",
		"account create a",
		"join 127.0.0.1:1 --token-file IMAGE",
		"join 127.0.0.1:1 --token-file -",
		"compat tgt-admin -e -p -c IMAGE",
		"compat tgt-admin -e -p -c " + including,
		"compat ietadm --import IMAGE --pretend",
		"compat rg_test test IMAGE",
		"compat ccs_config_validate -f IMAGE",
		"compat fence_clusterd",
	} {
		stdin, err := os.Open(image)
		if err != nil {
			t.Fatal(err)
		}
		var out bytes.Buffer
		status := cli.Main("clusteradm", strings.Fields(strings.ReplaceAll(command, "IMAGE", image)), stdin, &out, &out)
		_ = stdin.Close()
		// Like the original, rg_test exits with 0 after a parse error.
		if status == 0 && !strings.Contains(command, "rg_test") || !strings.Contains(out.String(), want) {
			t.Errorf("%s: status %d, output %.300q", command, status, &out)
		}
	}
	if _, err := config.Load(image); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("clusterd --config: %.300v", err)
	}
}
