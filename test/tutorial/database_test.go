package tutorial

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/internal/docrun"
)

// The commands of docs/manual/database-tasks.md must work with both servers, and keep every row.
func TestDatabaseTasksPage(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	blocks, err := docrun.Read("../../docs/manual/database-tasks.md")
	must(t, err)
	for _, kind := range []string{"mariadb", "mysql"} {
		t.Run(kind, func(t *testing.T) {
			r := &dba{databaseSite: newDatabaseSite(t, kind), primary: "old"}
			r.mustRun("old", kind+` -e "CREATE DATABASE shop; CREATE TABLE shop.orders (i INT PRIMARY KEY)"`)
			r.insert()
			steps := r.steps()
			for _, b := range blocks {
				for _, command := range b.Commands {
					if r.types(command) && len(steps) > 0 && strings.Contains(command.Text, steps[0].after) {
						steps[0].do()
						steps = steps[1:]
					}
				}
			}
			if len(steps) > 0 {
				t.Fatalf("the page has no command with %q", steps[0].after)
			}
			r.adm("service stop db")
			t.Logf("PROOF %d commands of the page ran with %s %s and %s, on machines with five different user IDs",
				r.ran, kind, r.series, r.laterSeries)
		})
	}
}

// dba follows the page while an application writes rows.
type dba struct {
	*databaseSite
	primary string // the machine to which the application writes, or "" for the service
	rows    int    // the table must have the rows 1 to rows
	ran     int
}

// step is what the test does after the next command of the page that contains some text.
type step struct {
	after string
	do    func()
}

func (r *dba) steps() []step {
	steps := []step{
		{"--all-databases", r.insert},
		{"START REPLICA", func() { r.insert(); r.verify("") }},
		{"service move", func() { r.insert(); r.verify(""); r.isHealthy(); r.insert() }},
		{"RESET REPLICA", func() {
			r.verify("")
			for _, command := range []string{"service stop db", "service remove db", "volume delete db --now --yes"} {
				r.adm(command)
			}
			r.mustRun("old", r.kind+" -e 'SET GLOBAL read_only = 0'")
		}},

		{"service show", func() {
			r.primary = ""
			r.verify("")
			r.expect("SELECT @@log_bin_basename", "/srv/db/mysql/"+map[string]string{"mariadb": "mysqld", "mysql": "old"}[r.kind]+"-bin")
		}},
		{"ssh replica", r.insert},
		{"START REPLICA", func() { r.verify("replica"); r.adm("service move db n3"); r.insert() }},
		{"service move", func() { r.insert(); r.verify("replica"); r.isHealthy(); r.mustRun("replica", "systemctl disable") }},

		{"service snapshot", r.damage},
		{"service start", func() { r.verify(""); r.insert() }},
		{">/var/backups", r.damage},
		{"</var/backups", func() { r.verify(""); r.insert() }},
	}
	last := "</var/backups"
	if r.kind == "mariadb" {
		last = "service edit"
		steps = append(steps, step{"--prepare", r.damage}, step{last, func() { r.verify(""); r.isHealthy() }})
	}
	restored := steps[len(steps)-1].do
	steps[len(steps)-1] = step{last, func() { restored(); r.adm("service move db n1") }}
	return append(steps,
		step{"apt-get", func() { r.refusesMove("n2") }},
		step{"service show", func() {
			r.verify("")
			r.expect("SELECT SUBSTRING_INDEX(@@version, \".\", 2)", r.laterSeries)
			r.isHealthy()
			r.refusesMove("n1")
			r.adm("service move db n3")
			r.damage()
		}},
		step{"service start", func() {
			r.verify("")
			r.expect("SELECT SUBSTRING_INDEX(@@version, \".\", 2)", r.series)
		}})
}

var (
	comment  = regexp.MustCompile(` +# (.*)$`)
	machines = regexp.MustCompile(`\b(n[1-3]|old|replica)\b`)
	// slow matches the commands that may outlast their default timeout on a busy machine.
	slow = regexp.MustCompile(`^clusteradm (service (add|edit|move|start|stop|restart)|snapshot rollback) `)
)

// types runs a command of the page, and reports whether it applies to this kind of server.
func (r *dba) types(c docrun.Command) bool {
	r.t.Helper()
	text, note := c.Text, ""
	if m := comment.FindStringSubmatch(text); m != nil {
		text, note = strings.TrimSuffix(text, m[0]), m[1]
	}
	if other := map[string]string{"mariadb": "MySQL", "mysql": "MariaDB"}[r.kind]; strings.HasSuffix(note, other) {
		return false
	}
	adapt := strings.NewReplacer("mariadb-dump", map[string]string{"mariadb": "mariadb-dump", "mysql": "mysqldump"}[r.kind],
		"mariadb", r.kind, "10.11", r.series, "11.8", r.laterSeries, "--size 20G --replicas 2", "--size 1G --replicas 1",
		"--volume db --mkfs ext4", "--script "+r.dir+"/disk --device "+r.dir+"/own/disk --mount-options loop",
		"rollback db", "rollback --yes db", "snapshot db", "snapshot --max-freeze 45s db")
	text = adapt.Replace(text)
	if strings.Contains(text, "service add") {
		text += " --check-interval 2s --order disk,fs,ip-192.0.2.50-24"
		if strings.Contains(text, "--"+r.kind) {
			text += "," + r.kind
		}
	}
	c.Want = slices.Clone(c.Want)
	for i := range c.Want {
		c.Want[i] = adapt.Replace(c.Want[i])
	}
	if len(c.Want) == 0 { // the page does not specify the output
		c.Want = []string{"…"}
	}
	where := machines.FindAllString(note, -1)
	if where == nil {
		where = []string{cmp.Or(r.service().Node, "n1")}
	}
	for _, machine := range where {
		began := time.Now()
		if err := c.Check(r.on(machine, patient(text))); err != nil {
			log, _ := r.on(cmp.Or(r.service().Node, r.service().Last, machine), "tail -n 30 /var/log/mysql/db.log")
			r.t.Fatalf("on %s: %v\n%s", machine, err, log)
		}
		r.t.Logf("%5.1f s  %s# %.100s", time.Since(began).Seconds(), machine, text)
	}
	r.ran++
	return true
}

func patient(command string) string { return slow.ReplaceAllString(command, "$0--timeout 9m ") }

func (r *dba) adm(command string) { r.t.Helper(); r.mustRun("n1", patient("clusteradm "+command)) }

// client returns the machine and the command that run SQL on a server. "" is the service.
func (r *dba) client(server, sql string) (machine, command string) {
	if server != "" {
		return server, fmt.Sprintf("%s -Ne '%s'", r.kind, sql)
	}
	return r.service().Node, fmt.Sprintf("%s -S /run/mysqld/db.sock -Ne '%s'", r.kind, sql)
}

func (r *dba) insert() {
	r.t.Helper()
	r.rows++
	r.mustRun(r.client(r.primary, fmt.Sprintf("INSERT INTO shop.orders VALUES (%d)", r.rows)))
}

// damage makes a change that a restore must undo.
func (r *dba) damage() { r.t.Helper(); r.mustRun(r.client("", "DELETE FROM shop.orders WHERE i > 1")) }

// verify waits until a server has every row.
func (r *dba) verify(server string) {
	r.t.Helper()
	machine, command := r.client(server, "SELECT COUNT(*), MAX(i) FROM shop.orders")
	r.awaitOutput(machine, command, fmt.Sprintf("%d\t%[1]d", r.rows))
}

func (r *dba) expect(query, want string) {
	r.t.Helper()
	machine, command := r.client("", query)
	r.awaitOutput(machine, command, want)
}

// isHealthy waits until a check of the running server has committed, and until its node reports nothing.
func (r *dba) isHealthy() {
	r.t.Helper()
	r.mustRun(r.client("", "SET sql_log_bin = 0; DROP DATABASE IF EXISTS blockhouse_check"))
	r.expect("SELECT COUNT(*) > 1 FROM blockhouse_check.health", "1") // the second check follows the report of the first
	r.Wait("the node reports nothing", databasePatience/4, func() (bool, string) {
		s := r.service()
		return !slices.ContainsFunc(s.Warnings, func(w string) bool { return strings.HasPrefix(w, "on "+s.Node) }),
			fmt.Sprint(s.Warnings)
	})
}

// refusesMove verifies that the server of a node does not start, because it has the wrong series.
func (r *dba) refusesMove(node string) {
	r.t.Helper()
	if out, code := r.on("n1", patient("clusteradm service move db "+node)); code == 0 || !strings.Contains(out, r.laterSeries) {
		r.t.Fatalf("the move to %s: exit status %d: %s", node, code, out)
	}
	r.verify("")
}
