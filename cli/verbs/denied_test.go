package verbs

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// A permission error names the file and suggests the command to run instead.
func TestSuggestSudo(t *testing.T) {
	t.Parallel()
	err := fmt.Errorf("node secret: %w", &os.PathError{Op: "open", Path: "/etc/iscsi/nodes", Err: syscall.EACCES})
	command := []string{"clusteradm", "lun", "create", "it's 1", "$a", ""}
	e := api.AsError(suggestSudo(err, 1000, command))
	if e.Code != api.CodeDenied || e.Message != err.Error() || e.Next != `sudo clusteradm lun create 'it'\''s 1' '$a' ''` {
		t.Errorf("%+v", e)
	}
	if e := api.AsError(suggestSudo(err, 0, command)); e.Code != api.CodeDenied || e.Next != "" {
		t.Errorf("root is sent to root: %+v", e)
	}
	if e := api.AsError(suggestSudo(api.Errorf(api.CodeRefused, "x", "y"), 1000, command)); e.Next != "x" {
		t.Error("an error that has its next command gets another one")
	}
}

// asUser is the environment variable that makes the test binary run as clusteradm.
const asUser = "BLOCKHOUSE_TEST_ARGS"

// Commands that need root's files report a permission error to other users.
func TestPermissionErrorsSuggestSudo(t *testing.T) {
	if line := os.Getenv(asUser); line != "" {
		os.Exit(Run(context.Background(), "clusteradm", strings.Split(line, "\n"), IO{Out: io.Discard, Err: os.Stderr}))
	}
	t.Parallel()
	testproc.NeedRoot(t, "to create the files of another user")
	dir, err := os.MkdirTemp("", "denied")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	prog, secret := filepath.Join(dir, "test"), filepath.Join(dir, "secret")
	b, err := os.ReadFile(self)
	if err == nil {
		syscall.ForkLock.RLock() // a child that inherits the open file makes it busy
		err = os.WriteFile(prog, b, 0o755)
		syscall.ForkLock.RUnlock()
	}
	if err == nil {
		err = os.WriteFile(secret, []byte("x"), 0o600)
	}
	if err == nil {
		err = os.Mkdir(filepath.Join(dir, "lvm"), 0o700)
	}
	if err == nil {
		err = os.Chmod(dir, 0o755)
	}
	if err != nil {
		t.Fatal(err)
	}

	for _, args := range [][]string{
		{"compat", "install", dir + "/links"}, {"config", "check", secret}, {"config", "import", secret},
		{"join", "127.0.0.1:7420", "--token-file", secret}, {"init", "--restore", secret}, {"qdisk", "list", secret},
		{"sbd", "-d", secret, "list"}, {"fs", "dump", secret}, {"docs", "man", dir + "/man"}, {"lvm", "enable"},
	} {
		cmd := exec.Command(prog, "-test.run=^TestPermissionErrorsSuggestSudo$")
		cmd.Dir, cmd.Env = "/", []string{asUser + "=" + strings.Join(args, "\n"), "LVM_SYSTEM_DIR=" + dir,
			"LVM_LVMLOCKD_SOCKET=" + dir + "/lvm/socket"}
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
		out, err := cmd.CombinedOutput()
		want := "ermission denied\nnext: sudo clusteradm " + strings.Join(args, " ") + "\n"
		if cmd.ProcessState.ExitCode() != api.CodeDenied.Exit() || !strings.HasSuffix(string(out), want) ||
			!strings.Contains(string(out), dir) {
			t.Errorf("%q: %v\n%s", args, err, out)
		}
	}
}
