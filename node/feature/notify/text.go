package notify

import (
	"fmt"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
)

const (
	maxText  = 1000 // bytes in one text of a problem or in an error
	maxTitle = 150  // bytes of a problem's text in a title
	// maxWritten is the number of firing problems, and of resolved problems, that the text describes.
	maxWritten = 20
)

// clip returns text as one printable line of a limited length.
func clip(text string) string { return clipTo(text, maxText) }

func clipTo(text string, limit int) string {
	if text = printable.Line(text); len(text) > limit {
		return strings.ToValidUTF8(text[:limit], "") + "..."
	}
	return text
}

// title returns the summary of a notification in one line.
func title(x *api.Notification) string {
	summary := func(list []api.NotifiedProblem, omitted int) string {
		text := clipTo(list[0].What, maxTitle)
		if more := len(list) + omitted - 1; more > 0 {
			text += fmt.Sprintf(" (and %d more)", more)
		}
		return text
	}
	text := "test notification"
	if len(x.Firing) > 0 {
		text = strings.ToUpper(string(x.Firing[0].Severity)) + ": " + summary(x.Firing, x.FiringOmitted)
	} else if len(x.Resolved) > 0 {
		text = "RESOLVED: " + summary(x.Resolved, x.ResolvedOmitted)
	}
	return printable.Line("[" + x.Cluster + "] " + text)
}

// body returns a notification as plain text.
func body(x *api.Notification) string {
	var b strings.Builder
	field := func(label, text string) {
		if text != "" {
			fmt.Fprintf(&b, "  %s: %s\n", label, printable.Line(text))
		}
	}
	section := func(heading string, list []api.NotifiedProblem, omitted int) {
		for _, p := range list[:min(len(list), maxWritten)] {
			fmt.Fprintf(&b, "%s: %s [%s]\n", heading, printable.Line(p.What), p.Code)
			field("severity", string(p.Severity))
			field("since", timeText(p.Since))
			field("cause", p.Cause)
			field("action", p.Action)
			if advice.IsLastResort(p.Command) {
				field("last resort", p.Command)
			} else {
				field("command", p.Command)
			}
			if p.Recurrences > 0 {
				field("recurrences", fmt.Sprint(p.Recurrences))
			}
			b.WriteString("\n")
		}
		if more := max(0, len(list)-maxWritten) + omitted; more > 0 {
			fmt.Fprintf(&b, "%s: %d more; for the current state, run clusteradm status\n\n", heading, more)
		}
	}
	if x.Status == api.NotificationTest {
		b.WriteString("This is a test. The receiver is configured correctly.\n\n")
	}
	section("Problem", x.Firing, x.FiringOmitted)
	section("Resolved", x.Resolved, x.ResolvedOmitted)
	fmt.Fprintf(&b, "At %s, node %s reported the state of cluster %s as %s.\n", timeText(x.Time), x.Node, x.Cluster, x.Health)
	return b.String()
}

func timeText(t time.Time) string { return t.UTC().Format(time.DateTime) + "Z" }
