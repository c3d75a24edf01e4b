package join

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

func TestAReplacementNamesTheFilesystemsOfTheNode(t *testing.T) {
	t.Parallel()
	notes := strings.Join(describeReplacement(members.Record{Name: "n3"}, nil, false, []string{"shared"}).Notes, "\n")
	if !strings.Contains(notes, "clusteradm fs host add shared n3") {
		t.Errorf("the notes lack the command that mounts the filesystem again:\n%s", notes)
	}
}
