package resource

import (
	"os"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
)

func TestAClientIsNotTheReasonForAFailure(t *testing.T) {
	record := func(user string) string {
		return `  {"timestamp": "now", "type": "Authentication", "Authentication": {"clientAccount": "` + user + "\"}}\n"
	}
	const cause = "smbd has crashed\n"
	for name, log := range map[string]string{
		"a login before the cause":  record("alice") + cause,
		"a login after the cause":   cause + record("alice"),
		"a name with an exit text":  record(reason+"alice") + cause,
		"a name on several lines":   cause + record("ali +>\nce and +>\nbob"),
		"more logins than are kept": cause + strings.Repeat(record("alice"), 100),
		"the health check":          cause + `rpc.mountd: v4.1 client attached: 0x83ba42686b36f233 from "127.0.0.1:37158"` + "\n",
	} {
		in := nashost.Instance(t.TempDir())
		if err := os.WriteFile(in.Path(nashost.LogFile), []byte(log), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := reasonSuffix(new(Machine).logFileServer(job{}, in)); got != ": smbd has crashed" {
			t.Errorf("%s: the reason is %.200q", name, got)
		}
	}
}
