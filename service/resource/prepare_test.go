package resource

import (
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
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
	testproc.Tier(t, testproc.Integration)
	me, err := user.Current()
	if err != nil {
		t.Fatal(err)
	}
	name := me.Username
	if me.Uid == "0" {
		name = "nobody"
	}
	for _, c := range []struct{ before, after string }{
		{":", "test -e data/mysql/db"},
		{"mkdir data", "test -e data/mysql/db"},
		{"mkdir -p data/mysql; echo 42 >data/mysql/t", "grep 42 data/mysql/t"},
		{"mkdir -p disk/mysql; echo 42 >disk/mysql/t; ln -s disk data", "test $(stat -c %U disk/mysql/t) = " + name},
		{"mkdir data.new; echo 42 >data.new/copy", "test -e data/mysql/db && grep 42 data.new/copy"},
		{"ln -s victim data.blockhouse-new.sql; echo 42 >victim", "grep 42 victim && test ! -L data.blockhouse-new.sql"},
		{"mkdir -p data/mysql; touch private; ln -s ../private data/link", "test $(stat -c %U private) = " + me.Username},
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
		out, err := shell(t, dir, prepare, dir, dir+"/bin/mariadbd", name, dir+"/data", dir+"/run", dir+"/log/db.log", "", "")
		if err != nil {
			t.Errorf("%s: %v: %s", c.before, err, out)
		}
		if out, err := shell(t, dir, c.after); err != nil {
			t.Errorf("%s: not %s: %s", c.before, c.after, out)
		}
		if s, err := os.Stat(filepath.Join(dir, "run")); err != nil || int(s.Sys().(*syscall.Stat_t).Uid) != os.Getuid() {
			t.Errorf("%s: the folder of the socket, which was there, has another owner: %v", c.before, err)
		}
	}
}

// A new database gets its directories on the service's filesystems, and an existing one does not.
func TestOtherDirectoriesOfANewServer(t *testing.T) {
	t.Parallel()
	testproc.NeedRoot(t, "to change the owner of files")
	for before, want := range map[string]string{":": "fs/data fs/undo logs/a/redo top", "mkdir -p fs/data/mysql": "fs/data"} {
		dir := t.TempDir()
		const setUp = `mkdir -p bin fs/lost+found logs/used top/lost+found; touch logs/used/file
ln -s /bin/true bin/mariadb-install-db; `
		if out, err := shell(t, dir, setUp+before); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		list := func(names ...string) string { return dir + "/" + strings.Join(names, "\n"+dir+"/") }
		if out, err := shell(t, dir, prepare, list("fs", "logs", "top"), "/usr/sbin/mariadbd", "nobody", dir+"/fs/data", dir,
			dir+"/db.log", "", list("fs", "logs/a/redo", "logs/used", "top", "node", "fs/data/../undo")); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		out, err := shell(t, dir, "find * -type d -user nobody -prune | sort")
		if err != nil || strings.Join(strings.Fields(out), " ") != want {
			t.Errorf("%s: the server's user owns %q: %v", before, out, err)
		}
	}
}

// The server's files outside the data directory follow its user to another ID, and no other files do.
func TestFilesOfAnotherUserID(t *testing.T) {
	t.Parallel()
	testproc.NeedRoot(t, "to change the owner of files")
	dir := t.TempDir()
	const before = `mkdir -p fs/data/shop fs/logs/bin fs/far/shop fs/empty fs/app node
touch fs/logs/bin/bin.1 fs/far/shop/t.ibd fs/app/file node/file; ln -s ../node fs/link
echo $PWD/fs/far/shop/t.ibd >fs/data/shop/t.isl; echo $PWD/node/shop/u.ibd >fs/data/shop/u.isl
mkdir fs/crm fs/isam; touch fs/crm/t.ibd fs/isam/m.MYD; ln -s ../crm fs/data/crm; ln -s $PWD/fs/isam/m.MYD fs/data/shop
ln -s ../../node fs/data/out; ln -s $PWD/node/file fs/data/shop/out.MYD
chown -R 4242 fs/data fs/logs fs/far fs/crm fs/isam fs/app node; touch fs/logs/bin/README`
	if out, err := shell(t, dir, before); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	others := otherDirs(map[string]string{binlogSetting: dir + "/fs/logs/bin/bin", "tmpdir": dir + "/fs/empty:" + dir + "/fs/link"},
		dir+"/fs/data")
	if out, err := shell(t, dir, prepare, dir+"/fs", "mariadbd", "nobody", dir+"/fs/data", dir+"/run", dir+"/log/db.log", "",
		strings.Join(others, "\n")); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	const want = "fs fs/app fs/app/file fs/link fs/logs/bin/README node node/file"
	if out, err := shell(t, dir, "find fs node ! -user nobody | sort"); err != nil || strings.Join(strings.Fields(out), " ") != want {
		t.Errorf("these files have kept their owner: %s %v", out, err)
	}
}
