package verbs

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/internal/text/quantity"
)

// keepCounts holds the numbers of snapshots, backups or saves that a schedule keeps.
type keepCounts struct{ newest, hourly, daily, weekly, monthly, yearly int }

// String formats the numbers that are not 0.
func (k keepCounts) String() string {
	text := fmt.Sprintf("newest %d", k.newest)
	for i, n := range []int{k.hourly, k.daily, k.weekly, k.monthly, k.yearly} {
		if n > 0 {
			text += fmt.Sprintf(", %d %s", n, []string{"hourly", "daily", "weekly", "monthly", "yearly"}[i])
		}
	}
	return text
}

// keepFlags adds the flags for all of k. The current value of k.newest is the default of --keep.
func keepFlags(c *cobra.Command, noun string, k *keepCounts, usage string) {
	keepNewestFlag(c, &k.newest, usage)
	for _, x := range []struct {
		flag, periods string
		count         *int
	}{{"keep-hourly", "hours", &k.hourly}, {"keep-daily", "days", &k.daily}, {"keep-weekly", "weeks", &k.weekly},
		{"keep-monthly", "months", &k.monthly}, {"keep-yearly", "years", &k.yearly}} {
		c.Flags().IntVar(x.count, x.flag, 0, "also keep the last "+noun+" of this many "+x.periods)
		onlyOnce(c, x.flag)
	}
}

// keepNewestFlag adds --keep. The current value of count is its default.
func keepNewestFlag(c *cobra.Command, count *int, usage string) {
	c.Flags().IntVar(count, "keep", *count, usage)
	onlyOnce(c, "keep")
}

// rewriteKeep is rewriteInteger for the --keep flags, whose counterparts in other products often take an age.
func rewriteKeep(text string) (canonical, warning string, err error) {
	canonical, warning, err = rewriteInteger(text)
	if _, notAnAge := quantity.Duration(text); err != nil && notAnAge == nil {
		err = errors.New("must be a count, not an age; for example, 30 keeps a month of daily runs")
	}
	return canonical, warning, err
}
