package verbs

import (
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
)

// explainUnknownField adds the cause and the remedy to the error of a node that does not know a field of
// a request. Released nodes identify that error only by its text.
func explainUnknownField(e *api.Error) {
	if e.Code == api.CodeUsage && e.Next == "" && strings.Contains(e.Message, "read the request: json: unknown field ") {
		e.Message = "a node runs an older version of clusterd, which does not support an option of this command (" + e.Message + ")"
		e.Next = "clusteradm upgrade status, and finish the upgrade"
	}
}
