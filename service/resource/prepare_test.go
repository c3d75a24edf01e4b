package resource

import (
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// shell runs a script in dir, with the test's programs first in PATH.
func shell(t *testing.T, dir, script string, args ...string) (string, error) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "/bin/sh", append([]string{"-c", script, "sh"}, args...)...)
	cmd.Dir, cmd.Env = dir, []string{"PATH=" + dir + "/bin:" + path, "LC_ALL=C"}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// A new server is initialized only in an empty or missing directory, and no unrelated files are
// touched.
func TestDataOfANewServer(t *testing.T) {
	t.Parallel()
	me, err := user.Current()
	if err != nil {
		t.Fatal(err)
	}
	name := me.Username
	if me.Uid == "0" {
		name = "nobody"
	}
	for _, c := range []struct{ before, refused, after string }{
		{":", "", "test -e data/mysql/db"},
		{"mkdir data", "", "test -e data/mysql/db"},
		{"mkdir -p data/mysql; echo 42 >data/mysql/t", "", "grep 42 data/mysql/t"},
		{"mkdir -p disk/mysql; echo 42 >disk/mysql/t; ln -s disk data", "", "test $(stat -c %U disk/mysql/t) = " + name},
		{"mkdir data.new; echo 42 >data.new/copy", "", "test -e data/mysql/db && grep 42 data.new/copy"},
		{"mkdir -p data/lost+found", "such as", "test ! -e data/mysql"},
		{"mkdir data; touch data/mysql.ibd data/ibdata1", "add the service with --mysql", ":"},
		{"mkdir data; echo 42 >data/letter", "contains no database", "grep 42 data/letter"},
		{"ln -s disk/mysql data", "is a link", "test -L data"},
		{"mkdir disk; ln -s disk data", "is a link", "test -L data"},
	} {
		dir := t.TempDir()
		tools := `mkdir bin run; cat >bin/mariadb-install-db <<'END'
#!/bin/sh
for a; do case $a in --datadir=*) mkdir "${a#*=}/mysql"; touch "${a#*=}/mysql/db" ;; esac; done
END
chmod +x bin/*
`
		if out, err := shell(t, dir, tools+c.before); err != nil {
			t.Fatalf("%s: %v: %s", c.before, err, out)
		}
		out, err := shell(t, dir, prepare, dir+"/bin/mariadbd", name, dir+"/data", dir+"/run", dir+"/log/db.log", "")
		if (err != nil) != (c.refused != "") || !strings.Contains(out, c.refused) {
			t.Errorf("%s: %v: %s; want %q", c.before, err, out, c.refused)
		}
		if out, err := shell(t, dir, c.after); err != nil {
			t.Errorf("%s: not %s: %s", c.before, c.after, out)
		}
		if s, err := os.Stat(filepath.Join(dir, "run")); err != nil || int(s.Sys().(*syscall.Stat_t).Uid) != os.Getuid() {
			t.Errorf("%s: the folder of the socket, which was there, has another owner: %v", c.before, err)
		}
	}
}
