package resource

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// comparedStandby compares the running server with this node, whose configuration file it edits. It saves the
// setup again for a service without filesystems, so that the file counts as the node's own.
func (s *realServer) comparedStandby() {
	before, err := os.ReadFile(s.params["config"])
	if err != nil {
		s.t.Fatal(err)
	}
	if err := os.Remove(s.kind.runFile(s.job, setupFile)); err != nil {
		s.t.Fatalf("the start has not saved the setup: %v", err)
	}
	s.kind.saveSetup(s.t.Context(), s.Machine, s.job, nil)
	compare := func(line, want string, harmful bool) {
		s.t.Helper()
		if err := os.WriteFile(s.params["config"], []byte(string(before)+line+"\n"), 0o644); err != nil {
			s.t.Fatal(err)
		}
		running := RunningSetups(s.spec)
		differences, err := s.Compare(s.t.Context(), s.spec, running)
		got := strings.Join(differences, "; ")
		if err != nil {
			got = err.Error()
		}
		if len(running) != 1 || (err != nil) != harmful || !strings.Contains(got, want) || want == "" && got != "" {
			s.t.Errorf("%s: %d servers run, and the comparison returns %q, %v; want %q", line, len(running), differences, err, want)
		}
		if text := fmt.Sprint(running); strings.Contains(text, `a"b'c`) {
			s.t.Errorf("the setup contains a password: %s", text)
		}
	}
	s.healthy("before the comparison")
	compare("", "", false)
	compare("max_connections=151", "", false) // This is the default.
	compare("max-connections = 500", `max-connections is "500", but "151"`, false)
	compare("replicate_do_db=shop", "replicate-do-db", false)
	compare("innodb_buffer_pool_size=24M", "", false) // The service's own option overrides the file.
	compare("lower_case_table_names=0", "meaning of the data", true)
	if s.kind == mariadb {
		s.sql("SET GLOBAL max_connections = 500, GLOBAL long_query_time = 10")
		s.healthy("SET GLOBAL")
		compare("", `max-connections is "151", but "500"`, false)
		s.sql("SET GLOBAL replicate_do_db = 'shop'")
		s.healthy("SET GLOBAL of a list")
		compare("max_connections=500\nreplicate_do_db=shop", "", false)
		s.sql("SET GLOBAL max_connections = 151, GLOBAL replicate_do_db = ''")
	}
	compare("max_connections=77", "max-connections", false)
	if err := os.WriteFile(s.params["config"], before, 0o644); err != nil {
		s.t.Fatal(err)
	}
}

func TestFilesAndVersionsAreCompared(t *testing.T) {
	t.Parallel()
	setup := func(version, cert, keys string) ServerSetup {
		return ServerSetup{Version: version, Values: map[string]string{"ssl-cert": "/etc/cert", dataFiles[0]: "/etc/keys"},
			Files: map[string]string{"ssl-cert": cert, dataFiles[0]: keys}}
	}
	running := setup("10.11.6", "c", "k")
	for want, own := range map[string]ServerSetup{"": running, "version 10.11.7": setup("10.11.7", "c", "k"),
		"/etc/cert": setup("10.11.6", "other", "k"), "harmful: the file /etc/keys": setup("10.11.6", "c", "")} {
		found, harmful := own.differences(running)
		got := strings.Join(found, "")
		if harmful != "" {
			got = "harmful: " + harmful
		}
		if len(found) != min(1, len(want)) || !strings.Contains(got, want) || harmful != "" && !strings.HasPrefix(want, "harmful") {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestAppArmorHint(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	a, denied := appArmor{dir, dir + "/loaded"}, errors.New("mkdir: Permission denied")
	if out, err := shell(t, dir, `touch mariadbd
printf '%s\n' 'mariadbd (enforce)' '/usr/sbin/mysqld (enforce)' '/opt/bin/other (complain)' >loaded`); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for program, file := range map[string]string{"/usr/sbin/mariadbd": "mariadbd", "/usr/sbin/mysqld": "usr.sbin.mysqld", "/opt/bin/other": ""} {
		err := a.withHint(denied, program, "/srv/db")
		advised := strings.Contains(err.Error(), "/srv/db/** rwk") && strings.Contains(err.Error(), filepath.Join(dir, "local", file))
		if !errors.Is(err, denied) || advised != (file != "") {
			t.Errorf("%s: %v", program, err)
		}
	}
}

func TestAKillNamesItsCause(t *testing.T) {
	t.Parallel()
	const log = "<3>[91.2] Out of memory: Killed process 4711 (mariadbd) total-vm:1kB\n"
	if !strings.Contains(killReason(log, 4711), "OOM killer") || strings.Contains(killReason(log, 471), "OOM") {
		t.Errorf("got %q and %q", killReason(log, 4711), killReason(log, 471))
	}
}

func TestIndexesNameOnlyTheServicesOwnLogs(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	out, err := shell(t, dir, `mkdir -p copy/data copy/logs copy/older original; cd copy
touch logs/bin.2 logs/bin.3 logs/bin.5 older/bin.4 ../original/bin.1 ../original/bin.3 data/relay-a.1
printf '%s\n' "$1/original/bin.1" /gone/bin.2 "$1/original/bin.3" "$1/copy/older/bin.4" "$1/copy/logs/bin.5" >logs/bin.index
echo "$1/original/relay-a.1" >data/relay-a.index; echo "$1/original/bin.1" >data/lost.index`, dir)
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	own := dir + "/copy"
	relink := func(logs, index, channels, result string) string {
		out, err := shell(t, dir, relinkIndexes, own, own+"/data", own+logs, own+index, channels)
		if err != nil {
			return out
		}
		text, _ := os.ReadFile(own + result)
		return strings.ReplaceAll(strings.Join(strings.Fields(string(text)), " "), own, "")
	}
	for range 2 {
		if got := relink("/logs", "/logs/bin", "", "/logs/bin.index"); got != "/logs/bin.1 /logs/bin.2 /logs/bin.3 /older/bin.4 /logs/bin.5" {
			t.Errorf("the binary log has %q", got)
		}
	}
	if got := relink("/data", "/data/relay", "channels", "/data/relay-a.index"); got != "./relay-a.1" {
		t.Errorf("the relay log has %q", got)
	}
	if got := relink("/data", "/data/lost", "", "/data/lost.index"); !strings.Contains(got, "copy that file into "+own+"/data") {
		t.Errorf("a current log that was not copied gives %q", got)
	}
}

func TestAMissingAddressIsTakenOnlyUnderTheLease(t *testing.T) {
	t.Parallel()
	a := netip.MustParseAddr("192.0.2.50")
	s := spec(service.Resource{Type: "ip", Name: "ip", Params: map[string]string{"address": a.String()}})
	for leasedFor, want := range []bool{false, false, false, true} { // The lease expires after that many queries.
		network := &card{map[netip.Addr]bool{}}
		m := &Machine{Addresses: network, Owns: func(string) bool { leasedFor--; return leasedFor >= 0 }}
		if f := m.Monitor(t.Context(), nil, s); (f == nil) != want || network.has[a] != want {
			t.Errorf("the check returns %+v, and the node has the address: %v, want %v", f, network.has[a], want)
		}
	}
}

func TestAConfigurationOnTheServicesFilesystemIsRecognized(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if out, err := shell(t, dir, `mkdir plain included linked; echo '!includedir /etc/mysql/conf.d/' >plain/my.cnf
echo '!include /srv/db/my.cnf ' >included/my.cnf; ln -s /srv/db/my.cnf linked/`); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for root, want := range map[string]bool{"plain": false, "missing": false, "included": true, "linked": true} {
		if got := configuredFrom([]string{"/srv/db"}, "", filepath.Join(dir, root)); got != want {
			t.Errorf("%s: got %v", root, got)
		}
	}
}

func TestASetupHasNoSecretOfAPlugin(t *testing.T) {
	t.Parallel()
	setup := parseSetup("x  Ver 10.11.6 for\nVariables (--name=value)\n-----\nport 3306\n\n",
		"with the following arguments:\n--loose_vault_unlock=hunter2 --port=3306 \n", nil)
	j := job{placed: placed{Resource: &service.Resource{Type: "mariadb"}}}
	if text := fmt.Sprint(setup, j.withoutSecret("ssl-passphrase", "pass:hunter2")); strings.Contains(text, "hunter2") || len(setup.Configured) != 2 {
		t.Errorf("got %s", text)
	}
}

func TestTimeZonesOfNodesAreCompared(t *testing.T) {
	t.Parallel()
	// This is a zone file of version 1 with no transitions and one type, which is one hour ahead of UTC.
	const oneHourAhead = "TZif\x00" + "\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00" +
		"\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00" + "\x00\x00\x00\x01\x00\x00\x00\x04" +
		"\x00\x00\x0e\x10\x00\x00" + "CET\x00"
	file := filepath.Join(t.TempDir(), "localtime")
	running := ServerSetup{Zone: zoneOffsets(file)}
	if err := os.WriteFile(file, []byte(oneHourAhead), 0o600); err != nil {
		t.Fatal(err)
	}
	found, harmful := ServerSetup{Zone: zoneOffsets(file)}.differences(running)
	if len(found) != 1 || !strings.Contains(found[0], "is +01:00 in January and +01:00 in July, but +00:00") || harmful != "" {
		t.Errorf("got %q, of which %q is harmful", found, harmful)
	}
	if found, _ := running.differences(ServerSetup{}); len(found) > 0 {
		t.Errorf("a server with a zone of its own differs: %q", found)
	}
}
