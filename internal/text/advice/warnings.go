package advice

import (
	"slices"
	"strings"
)

// JoinWarnings joins the warnings that are not empty into one line.
func JoinWarnings(all ...string) string {
	return strings.Join(slices.DeleteFunc(slices.Clone(all), func(w string) bool { return w == "" }), "; ")
}
