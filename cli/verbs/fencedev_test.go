package verbs

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// Release 0.4.0 does not recognize a passphrase as a secret, neither in its commands nor as the leader.
func TestThePassphraseOfAFenceDevice(t *testing.T) {
	t.Parallel()
	answers := sample()
	answers["POST "+api.PathFenceDevices] = api.FenceDevice{Name: "d"}
	add := func(option ...string) (result, []request) {
		f := newFake(t, answers)
		return f.run(t, "words", append([]string{"fence", "device", "add", "d", "fence_x"}, option...)...), f.requests()
	}
	if got, _ := add("--set", "passphrase=words"); got.code != 0 || !strings.HasPrefix(got.err, "warning: passphrase is a secret") {
		t.Errorf("on the command line: %+v", got)
	}
	if got, sent := add("--secret-file", "passphrase=-"); got.code != 0 || !strings.Contains(fmt.Sprint(sent), "secret:[passphrase]") {
		t.Errorf("from a file: %+v after %v", got, sent)
	}
}
