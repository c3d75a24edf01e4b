package advice

import (
	"fmt"
	"strings"
)

// Abridge lists up to shown names, and counts the others.
func Abridge(names []string, shown int) string {
	if len(names) <= shown {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:shown], ", "), len(names)-shown)
}
