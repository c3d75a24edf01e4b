package resource

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

func TestCheckSecrets(t *testing.T) {
	t.Parallel()
	for param, allowed := range map[string]bool{
		"ocf:a:b license": true, "ocf:a:b options": true, "mariadb report-user": true,
		"ocf:heartbeat:IPaddr2 ip": false, "ocf:heartbeat:Filesystem options": false, "script path": false, "ip interface": false,
		"mariadb datadir": false, "mysql sync_binlog": false, "mariadb innodb-page-size": false, "mariadb loose-log-bin": false,
	} {
		kind, key, _ := strings.Cut(param, " ")
		err := CheckSecrets(spec(service.Resource{Type: kind, Name: "r", Params: map[string]string{key: "x"},
			Secret: []string{key}}))
		if (err == nil) != allowed {
			t.Errorf("%s: got %v", param, err)
		}
	}
}

func TestThePasswordOfAShareIsNoArgument(t *testing.T) {
	t.Parallel()
	for given, want := range map[string][2]string{
		"password=pw":             {"", "PASSWD=pw"},
		"user=u,pass=a,,b,vers=3": {"user=u,vers=3", "PASSWD=a,b"},
		"guest,password=":         {"guest,password=", "LC_ALL=C"},
	} {
		options, env := mountOptions(placed{Resource: &service.Resource{Type: "fs",
			Params: map[string]string{"device": "//nas/a", "options": given}}})
		if options != want[0] || !slices.Contains(env, want[1]) {
			t.Errorf("%s: got %q and %q, want %q", given, options, env, want)
		}
	}
}

// secretOption checks that a running server has the option that serves has given it as a secret.
func (s *realServer) secretOption() {
	s.expect("SELECT HEX(@@report_password)", fmt.Sprintf("%X", s.params["report-password"]))
	arguments, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", s.pid()))
	if err != nil || strings.Contains(string(arguments), "report-password") {
		s.t.Errorf("the server has the arguments %q: %v", arguments, err)
	}
	_, file, _ := strings.Cut(string(arguments), "-file=") // the tests give MySQL --defaults-file instead
	file, _, _ = strings.Cut(file, "\x00")
	if _, err := os.Stat(file); !strings.HasPrefix(file, optionFileDir) || !os.IsNotExist(err) {
		s.t.Errorf("the option file %q was not removed: %v", file, err)
	}
}
