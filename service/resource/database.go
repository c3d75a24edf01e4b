package resource

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/system/distro"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/supervisor"
)

// database is the resource type for a MariaDB or MySQL server. Neither can read the other's data.
//
// The parameter `datadir` names the data directory, which the first start may initialize. `config`
// names an additional configuration file, `user` the account that the server runs as (mysql), and
// `socket` its Unix socket (/run/mysqld/SERVICE.sock). Every other parameter is an option of the
// server, such as `innodb_buffer_pool_size`.
//
// Acknowledged transactions survive the loss of the node, unless an option of the service weakens
// that.
type database struct {
	name  string
	needs string // needs is the package that contains the server, in Debian and in RHEL.
}

var (
	mariadb = database{name: "MariaDB", needs: "mariadb-server"}
	mysql   = database{name: "MySQL", needs: "mysql-server"}
)

// Time limits of a server.
const (
	// prepareTime limits each step before the start, such as the initialization of the data directory.
	prepareTime = 10 * time.Minute
	// silence limits how long a start may continue without a sign of progress. A crash recovery
	// reports its progress continuously, so it is never interrupted.
	silence = 15 * time.Minute
	// upgradeTime limits mariadb-upgrade. The server accepts clients meanwhile.
	upgradeTime = time.Hour
	// quitTime limits how long a shutdown may continue without progress. A server that is killed
	// recovers at its next start.
	quitTime = 900 * time.Second
	// hungQuitTime replaces quitTime for a server that has stopped responding, so that it fails over
	// soon.
	hungQuitTime = time.Minute
	// commitTime limits a health check. It outlasts a failover of the volume and a backup that
	// freezes the filesystem for a moment, because a restart would not help then.
	commitTime = 2 * time.Minute
	// loginTime limits a login, and the check before a shutdown.
	loginTime = 20 * time.Second
	// supervisorSlack is the time that the supervisor gets beyond a limit to kill a process and to
	// reply. The supervisor may never reply if the process is blocked in the kernel.
	supervisorSlack = 30 * time.Second
)

func (database) socket(j job) string {
	return cmp.Or(j.Params["socket"], "/run/mysqld/"+j.service+".sock")
}

// runFile returns the name of a file next to the server's socket.
func (x database) runFile(j job, extension string) string {
	return strings.TrimSuffix(x.socket(j), ".sock") + extension
}

func (database) user(r placed) string { return cmp.Or(r.Params["user"], "mysql") }

// program returns the server's binary. MariaDB also installs its binary under the name mysqld.
func (x database) program(m *Machine) (string, error) {
	for _, dir := range filepath.SplitList(m.path()) {
		maria, err := os.Stat(filepath.Join(dir, "mariadbd"))
		if err == nil && x == mariadb {
			return filepath.Join(dir, "mariadbd"), nil
		}
		if my, err := os.Stat(filepath.Join(dir, "mysqld")); err == nil && x == mysql && !os.SameFile(my, maria) {
			return filepath.Join(dir, "mysqld"), nil
		}
	}
	return "", fmt.Errorf("%s is not installed on this node: run %s", x.name, distro.Local().Install(x.needs))
}

func (x database) lacks(m *Machine, _ placed) []string {
	if _, err := x.program(m); err != nil {
		return []string{x.needs}
	}
	return nil
}

// launch is one attempt to start a server on this node.
type launch struct {
	job
	kind     database
	program  string
	uid, gid int
	env      []string
	mounts   []string // mounts are the mount points of the service, as far as they are known.
	// optionFile has the secret options and includes the parameter config. It is empty without secret
	// options.
	optionFile string
	record     service.Database // record is what the cluster knew before this start.
	exists     bool             // exists is true if the data directory had a database before this start.
}

func (x database) start(ctx context.Context, m *Machine, j job) error {
	x.disconnect(m, j)
	_ = os.Remove(x.runFile(j, setupFile)) // Only a server that was killed leaves the file.
	if err := x.begin(ctx, m, j, j.mounts); err != nil {
		program, _ := x.program(m) // Without a binary, err is about that.
		return nodeAppArmor.withHint(err, program, filepath.Dir(j.Params["datadir"]))
	}
	bounded, cancel := context.WithTimeout(ctx, loginTime)
	defer cancel()
	_ = x.lastingSession(bounded, m, j, func(c *sql.Conn) error { // The first check repeats this, and reports an error.
		_, err := c.ExecContext(bounded, checkSession)
		return err
	})
	x.saveSetup(ctx, m, j, nil)
	return nil
}

// begin starts the server. The filesystem of the data directory and those in mounts count as the
// service's.
func (x database) begin(ctx context.Context, m *Machine, j job, mounts []string) error {
	l, err := x.newLaunch(m, j, mounts)
	if err != nil {
		return hardError{err}
	}
	if err := l.refuseLinks(ctx, mounts, l.Params["datadir"], l.Params["config"], filepath.Dir(x.socket(j))); err != nil {
		return err
	}
	l.record = m.databaseRecord(j)
	if l.exists, err = l.findData(ctx); err != nil {
		return err
	}
	remove, err := l.writeSecretOptions()
	if err != nil {
		return err
	}
	defer remove()
	s, err := l.settings(ctx)
	if err != nil {
		return err
	}
	m.installedSeries(l.program, s.series) // This saves the first check a run of the binary.
	if err := l.checkSeries(s); err != nil {
		return hardError{err}
	}
	if err := l.checkUpgradeOptions(ctx, s); err != nil {
		return err
	}
	fixes, logs, err := l.corrections(ctx, s)
	if err != nil {
		return err
	}
	if err := l.checkSystemTablespace(ctx, s, fixes); err != nil {
		return err
	}
	if err := l.prepare(ctx, s, fixes); err != nil {
		return err
	}
	if m.RotatesLogs != nil && m.RotatesLogs() {
		if err := l.linkLog(); err != nil {
			return err
		}
	}
	if err := l.checkGenerations(ctx, s); err != nil {
		return err
	}
	fixes = append(fixes, l.separateTmpdir(s)...)
	if err := l.apply(ctx, fixes); err != nil {
		return err
	}
	if err := l.relinkLogs(ctx, s, fixes); err != nil {
		return err
	}
	return l.serveAndRecord(ctx, m, s, slices.Concat(l.command(), argumentsOf(fixes)), logs)
}

// serveAndRecord starts the server on a prepared data directory. It records the series first. Except
// at the first start, it records new names of the logs only when the server runs, because an edit that
// fails is undone and the previous logs must then continue.
func (l *launch) serveAndRecord(ctx context.Context, m *Machine, s settings, args []string, logs logNames) error {
	facts := service.DatabaseFacts{Series: s.series(), Imported: l.imported(), Binlog: logs.binlog, RelayLog: logs.relayLog}
	before := facts
	if l.record.Series != "" {
		before.Binlog, before.RelayLog = l.record.Binlog, l.record.RelayLog
	}
	if err := l.remember(ctx, m, s, before); err != nil {
		return err
	}
	if err := l.serveWithAccount(ctx, s, args); err != nil {
		return l.undoUpgrade(ctx, m, s, before, err)
	}
	l.beginGeneration(ctx, m, s)
	if facts != before {
		if err := m.recordDatabase(ctx, l.job, facts); err != nil {
			return err
		}
	}
	return l.upgrade(ctx, s)
}

func (x database) newLaunch(m *Machine, j job, mounts []string) (*launch, error) {
	program, err := x.program(m)
	if err != nil {
		return nil, err
	}
	u, err := user.Lookup(x.user(j.placed))
	if err != nil {
		return nil, err
	}
	uid, uidErr := strconv.Atoi(u.Uid)
	gid, gidErr := strconv.Atoi(u.Gid)
	if err := errors.Join(uidErr, gidErr); err != nil {
		return nil, fmt.Errorf("user %s: %w", u.Username, err)
	}
	return &launch{job: j, kind: x, program: program, uid: uid, gid: gid, mounts: mounts,
		env: []string{"PATH=" + m.path(), "LC_ALL=C"}}, nil
}

// command returns the server's command line without corrections.
func (l *launch) command() []string {
	x, args := l.kind, []string{l.program}
	if f := cmp.Or(l.optionFile, l.Params["config"]); f != "" {
		args = append(args, "--defaults-extra-file="+f) // The server accepts this option only as the first.
	}
	// The server has to open its log itself, or it could not reopen the log after a rotation.
	args = append(args, "--user="+x.user(l.placed), "--datadir="+l.Params["datadir"], "--socket="+x.socket(l.job),
		"--pid-file="+x.runFile(l.job, ".pid"), "--log-error="+x.log(l.job), "--sync-binlog=1")
	if !l.imported() { // An existing database may have accounts with host names.
		args = append(args, "--skip-name-resolve")
	}
	if x == mysql {
		args = append(args, "--loose-mysqlx=OFF") // The X protocol would listen on every address of the node.
	}
	return append(args, x.options(l.placed)...)
}

// run is runWith with the server's environment.
func (l *launch) run(ctx context.Context, what string, limit time.Duration, args ...string) (string, error) {
	return l.runWith(ctx, l.env, what, limit, args...)
}

// asUser returns the command that runs a program as the server's user.
func (l *launch) asUser(args ...string) []string {
	return append([]string{"setpriv", "--reuid=" + strconv.Itoa(l.uid), "--regid=" + strconv.Itoa(l.gid), "--init-groups"},
		args...)
}

// runAsUser runs a shell script as the server's user. Scripts that follow paths which that user
// controls must not run as root.
func (l *launch) runAsUser(ctx context.Context, what, script string, args ...string) error {
	_, err := l.run(ctx, what, prepareTime, append(l.asUser("/bin/sh", "-c", script, "sh"), args...)...)
	return err
}

// serve starts the server and waits until it accepts clients.
func (l *launch) serve(ctx context.Context, args []string) error {
	notify, err := listen(uint32(l.uid))
	if err != nil {
		return err
	}
	defer notify.c.Close()
	log := l.kind.logFile(l.job)
	before := sizeOf(log)
	bounded, cancel := context.WithTimeout(ctx, supervisorSlack)
	defer cancel()
	err = l.supervisor.Serve(bounded,
		supervisor.Server{Name: l.Name, Env: append(slices.Clone(l.env), notify.env()), Log: log, Args: args})
	if err != nil {
		return err
	}
	return l.kind.ready(ctx, l.job, notify, before)
}

// ready waits until a server accepts clients, for as long as the server reports progress. logged is
// the size that its log had before the start.
func (x database) ready(ctx context.Context, j job, l *listener, logged int64) error {
	waiting, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer l.c.Close()
	defer cancel()
	words, ended, answers := make(chan notification), make(chan error, 1), make(chan struct{})
	wg.Go(func() {
		for {
			w, err := l.next()
			if err != nil {
				return
			}
			select {
			case words <- w:
			case <-waiting.Done():
				return
			}
		}
	})
	wg.Go(func() { ended <- x.gone(waiting, j, 24*time.Hour, logged) })
	wg.Go(func() { // A server that was built without systemd sends no notifications.
		for {
			select {
			case <-time.After(time.Second / 4):
			case <-waiting.Done():
				return
			}
			// A login in progress outlasts the wait, because the server would log it as an aborted
			// connection.
			if x.answers(ctx, j) {
				close(answers)
				return
			}
		}
	})

	silence := j.timeout("start", silence)
	end, status, size := time.Now().Add(silence), "", logged
	extend := func(d time.Duration) {
		if until := time.Now().Add(d); until.After(end) {
			end = until
		}
	}
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case w := <-words:
			if w.ready {
				return nil
			}
			status = cmp.Or(w.status, status)
			extend(w.extend)
		case <-answers:
			return nil
		case err := <-ended:
			return cmp.Or(err, ctx.Err(), errors.New("the server did not accept clients within a day"))
		case <-tick.C:
			if n := sizeOf(x.log(j)); n != size { // MySQL reports the progress of a recovery in its log.
				size = n
				extend(silence)
			}
			if time.Now().After(end) {
				return fmt.Errorf("the server is still not accepting clients after %v: %s", silence,
					cmp.Or(status, "see "+x.log(j)))
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// gone waits up to limit for the server to exit, and returns nil if it is still running. Otherwise
// the error contains the reason from the server's log, which is read from offset logged.
func (x database) gone(ctx context.Context, j job, limit time.Duration, logged int64) error {
	ctx, cancel := context.WithTimeout(ctx, limit+supervisorSlack)
	defer cancel()
	r, err := j.supervisor.Await(ctx, j.Name, limit)
	if err != nil || r.TimedOut {
		return err
	}
	why := cmp.Or(exitReason(x.log(j), logged), "see "+x.log(j))
	if r.Exit == 128+int(syscall.SIGKILL) { // The server could not log this.
		why = killReason(kernelLog(), x.pid(j))
	}
	return fmt.Errorf("the server exited with status %d: %s", r.Exit, why)
}
