package resource

import (
	"context"
	"errors"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// A real server makes its data once, takes clients when it says so, is missed when it has died, and finds
// what it had. Nobody but root is let in.
func TestDatabases(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "mariadbd", "mariadb", "mariadb-install-db", "setpriv")
	testproc.NeedRoot(t, "because the server switches to its own user")
	t.Run("mariadb", func(t *testing.T) { t.Parallel(); serves(t, mariadb, path) })
	t.Run("mysql", func(t *testing.T) { t.Parallel(); serves(t, mysql, testproc.MySQL(t)+":"+path) })
}

func serves(t *testing.T, x database, programs string) {
	r := newRig(t)
	r.Path = programs
	if err := os.Chmod(r.dir, 0o755); err != nil { // the server runs as another user
		t.Fatal(err)
	}
	sock := filepath.Join(r.dir, "run", "s.sock")
	// How names are compared is settled when the data are made.
	config := filepath.Join(r.dir, "own.cnf")
	if err := os.WriteFile(config, []byte("[mysqld]\nlower_case_table_names=1\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	server := service.Resource{Type: strings.ToLower(x.name), Name: "sql", Params: map[string]string{
		"datadir": filepath.Join(r.dir, "data", "mysql"), "socket": sock, "skip-networking": "", "config": config,
		"innodb-buffer-pool-size": "16M", "loose-innodb-log-file-size": "8M"}}
	s := spec(server)
	s.Name = filepath.Base(r.dir) // names its log
	log := x.log(job{service: s.Name})
	t.Cleanup(func() { _ = os.Remove(log) })
	client := []string{"mariadb", "--no-defaults", "-N", "-u", "root", "-S", sock, "-e"}
	sql := func(q string) string {
		t.Helper()
		out, err := exec.CommandContext(t.Context(), client[0], append(client[1:], q)...).CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v: %s", q, err, out)
		}
		return strings.TrimSpace(string(out))
	}

	if f := r.Start(t.Context(), r, s); f != nil {
		t.Fatal(f.Text())
	}
	sql("CREATE DATABASE d; CREATE TABLE d.t (a INT); INSERT INTO d.t VALUES (42)")
	if got := sql("SELECT @@sync_binlog, @@innodb_flush_log_at_trx_commit"); got != "1\t1" {
		t.Errorf("it does not write through what it acknowledges: %s", got)
	}
	other := append([]string{"--reuid=nobody", "--clear-groups"}, append(client, "SELECT 1")...)
	out, err := exec.CommandContext(t.Context(), "setpriv", other...).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "Access denied") {
		t.Errorf("anybody is root: %v %s", err, out)
	}
	if f := r.Monitor(t.Context(), r, s); f != nil {
		t.Error(f.Text())
	}
	sql("SHUTDOWN")
	for end := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		if f := r.Monitor(t.Context(), r, s); f != nil && strings.Contains(f.Why, "it has ended") {
			break
		} else if time.Now().After(end) {
			t.Fatalf("nobody misses it: %+v", f)
		}
	}

	if f := r.Start(t.Context(), r, s); f != nil {
		t.Fatal(f.Text())
	}
	if got := sql("SELECT a FROM d.t"); got != "42" {
		t.Errorf("it has lost its data: %q", got)
	}
	if err := r.Machine.Stop(t.Context(), r, s); err != nil {
		t.Error(err)
	}

	server.Params["innodb-page-size"] = "7k"
	f := r.Start(t.Context(), r, s)
	if f == nil || !strings.Contains(f.Why, "it has ended (exit") || !strings.Contains(f.Why, "page") {
		t.Errorf("a server with a wrong option: %+v", f)
	}
}

// fake is a server that says what a test wants, and notes its arguments.
func fake(t *testing.T, r *rig, script string) *service.Spec {
	t.Helper()
	me, err := user.Current()
	if err != nil {
		t.Fatal(err)
	}
	r.Path = filepath.Join(r.dir, "bin") + ":" + path
	data := filepath.Join(r.dir, "data")
	for _, dir := range []string{r.dir + "/bin", data} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(os.WriteFile(data+"/ibdata1", nil, 0o600),
		writeScript(r.dir+"/bin/mariadbd", []byte("#!/bin/sh\nD="+r.dir+"\n"+script))); err != nil {
		t.Fatal(err)
	}
	s := spec(service.Resource{Type: "mariadb", Name: "sql", Params: map[string]string{"datadir": data, "user": me.Username,
		"socket": filepath.Join(r.dir, "s.sock"), "max_connections": "7"}})
	s.Name = filepath.Base(r.dir)
	t.Cleanup(func() { _ = os.Remove(mariadb.log(job{service: s.Name})) })
	return s
}

// A server that dies while it starts is not waited for, and its own words say why.
func TestAServerThatDoesNotStart(t *testing.T) {
	t.Parallel()
	testproc.NeedRoot(t, "because the server's log is in /var/log")
	r := newRig(t)
	s := fake(t, r, `echo "$@" >$D/args; echo "1 [ERROR] Bind on TCP/IP port: Address already in use"; echo "1 [ERROR] Aborting"; exit 1`)
	f := r.Start(t.Context(), r, s)
	if f == nil || f.Why != "it has ended (exit 1): Bind on TCP/IP port: Address already in use" {
		t.Errorf("%+v", f)
	}
	if b, err := os.ReadFile(r.dir + "/args"); err != nil || !strings.HasSuffix(string(b), "--sync-binlog=1 --skip-name-resolve --max_connections=7\n") {
		t.Errorf("its options: %s %v", b, err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	s = fake(t, r, `touch $D/waits; exec sleep 1000`)
	ended := make(chan *service.Failure, 1)
	go func() { ended <- r.Start(ctx, r, s) }()
	for _, err := os.Stat(r.dir + "/waits"); err != nil; _, err = os.Stat(r.dir + "/waits") {
		time.Sleep(5 * time.Millisecond)
	}
	cancel()
	if f := <-ended; f == nil {
		t.Error("a server that waits for ever has started")
	}
}

// Words of a server count, those of others do not.
func TestWhatAServerSays(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		uid   uint32
		heard bool
	}{{uint32(os.Getuid()), true}, {4242, os.Getuid() == 0}} {
		l, err := listen(c.uid)
		if err != nil {
			t.Fatal(err)
		}
		_, name, _ := strings.Cut(l.env(), "=")
		to, err := net.Dial("unixgram", name)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := to.Write([]byte("STATUS=To recover: 1568 pages\nEXTEND_TIMEOUT_USEC=30000000\n")); err != nil {
			t.Fatal(err)
		}
		patience := time.Second
		if c.heard {
			patience = time.Minute
		}
		if err := l.c.SetReadDeadline(time.Now().Add(patience)); err != nil {
			t.Fatal(err)
		}
		if w, err := l.next(); (err == nil) != c.heard || c.heard && w != (word{extend: 30 * time.Second, status: "To recover: 1568 pages"}) {
			t.Errorf("heard by %d: %+v %v", c.uid, w, err)
		}
		_, _ = to.Close(), l.c.Close()
	}
	if w := parseWord("READY=1\n"); !w.ready {
		t.Error("it is not ready")
	}
}

// MariaDB's server is called mysqld, too, and is not taken for MySQL's.
func TestWhoseServerItIs(t *testing.T) {
	t.Parallel()
	for have, want := range map[string][2]string{
		"touch mariadbd; ln -s mariadbd mysqld": {"mariadbd", ""},
		"touch mysqld; ln -s mysqld mariadbd":   {"mariadbd", ""},
		"touch mysqld":                          {"", "mysqld"},
		"touch mysqld mariadbd":                 {"mariadbd", "mysqld"},
		":":                                     {"", ""},
	} {
		dir := t.TempDir()
		if out, err := shell(t, dir, have); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		m := &Machine{Path: dir}
		for i, x := range []database{mariadb, mysql} {
			got, err := x.program(m)
			if (err != nil) != (want[i] == "") || got != "" && got != filepath.Join(dir, want[i]) {
				t.Errorf("%s: %s is %q %v", have, x.name, got, err)
			}
			if lacks := x.lacks(m, placed{}); (len(lacks) == 0) != (want[i] != "") {
				t.Errorf("%s: %s lacks %v", have, x.name, lacks)
			}
		}
	}
}

// Where a profile keeps MySQL from the service's folder, the failure says what to write into it.
func TestAServerThatIsConfined(t *testing.T) {
	t.Parallel()
	profile := filepath.Join(t.TempDir(), "usr.sbin.mysqld")
	denied := errors.New("mkdir: Permission denied")
	if err := confined(denied, profile, "/srv/db"); !errors.Is(err, denied) || err.Error() != denied.Error() {
		t.Errorf("no profile is there: %v", err)
	}
	if err := os.WriteFile(profile, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	err := confined(denied, profile, "/srv/db")
	if !errors.Is(err, denied) || !strings.Contains(err.Error(), "/srv/db/** rwk") ||
		!strings.Contains(err.Error(), "local/usr.sbin.mysqld") {
		t.Error(err)
	}
}

func TestWhyAServerHasEnded(t *testing.T) {
	t.Parallel()
	log := filepath.Join(t.TempDir(), "log")
	for text, want := range map[string]string{
		"[ERROR] no room\n[ERROR] no engine\n[ERROR] Aborting\n[ERROR] no plugins\n":                       "no room",
		"starting as process 7\nready for connections\n[ERROR] slow\n[ERROR] signal 11\n":                  "signal 11",
		"[ERROR] old\n[ERROR] Aborting\nstarting as process 7 ...\n[ERROR] [MY-1] new\n[ERROR] Aborting\n": "[MY-1] new",
		"[ERROR] old\nstarting as process 7 ...\nbye\n":                                                    "",
	} {
		if err := os.WriteFile(log, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := fault(log, 0); got != want {
			t.Errorf("%q: %q, want %q", text, got, want)
		}
	}
}
