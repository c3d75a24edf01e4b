package cman

import (
	"fmt"
	"strconv"

	"github.com/blockhouse-san/blockhouse/config/clusterconf"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
)

// DefaultClusterConf is the path from which cman read its configuration.
const DefaultClusterConf = "/etc/cluster/cluster.conf"

const validateUsage = `Usage:

ccs_config_validate [options]

Options:
  -h               Print this help, then exit
  -V               Print program version information, then exit
  -v               Also show how Blockhouse handles each option
  -q               Be very quiet
  -f configfile    Validate this file (default ` + DefaultClusterConf + `)
  -l configfile    Same as -f
  -R version       Ensure that config_version is newer than this
  -u -n -o -t tempfile -C loader
                   Accepted and ignored, because no schema is used
`

// The exit statuses of ccs_config_validate. 1 and 3 come from xmllint, and its own start at 253.
const (
	exitNotXML   = 1
	exitInvalid  = 3
	exitOlder    = 254
	exitValidate = 255
)

// ccsConfigValidate implements ccs_config_validate(8).
func (a *App) ccsConfigValidate(args []string) int {
	opts, err := a.parseOptions("t:hVnC:f:l:rR:ovqu", args)
	if err != nil {
		fmt.Fprintln(a.Err, err)
		fmt.Fprint(a.Err, validateUsage)
		return exitValidate
	}
	if a.printHelpOrVersion(opts, validateUsage, "ccs_config_validate version") {
		return 0
	}
	path, old := DefaultClusterConf, 0
	verbose, quiet := false, false
	for _, o := range opts {
		switch o.Short {
		case 'f', 'l':
			path = o.Arg
		case 'v':
			verbose = true
		case 'q':
			quiet = true
		case 'R':
			if old, err = strconv.Atoi(o.Arg); err != nil {
				fmt.Fprintf(a.Err, "Error: invalid options. -R %s is not a number\n", clean(o.Arg))
				return exitValidate
			}
		case 'r':
			fmt.Fprintln(a.Err, "Error: the running cluster does not use a cluster.conf; validate a file with -f")
			return exitValidate
		}
	}
	if verbose && quiet {
		fmt.Fprintln(a.Err, "Error: invalid options. -v can not be set together with -q")
		return exitValidate
	}
	b, err := readFile(path)
	if err != nil {
		fmt.Fprintf(a.Err, "\nUnable to get the configuration: %v\n", err)
		return exitValidate
	}
	c, _, err := clusterconf.Parse(path, b, clusterconf.Options{})
	status := exitInvalid
	if c == nil && clusterconf.NotXML(b) {
		status = exitNotXML
	}
	if err == nil {
		err = c.Validate()
	}
	if err != nil {
		// As in the original, -q suppresses only the success message.
		fmt.Fprintf(a.Out, "%v\nConfiguration fails to validate\n", err)
		return status
	}
	if old != 0 && c.Version <= old {
		if !quiet {
			fmt.Fprintln(a.Err, "Error: Configuration version is older than running config!")
		}
		return exitOlder
	}
	if !quiet {
		fmt.Fprintln(a.Out, "Configuration validates")
	}
	if verbose {
		for _, n := range c.Notes(clusterconf.Cluster{}) {
			fmt.Fprintln(a.Out, n)
		}
	}
	return 0
}

// readFile reads a cluster.conf.
func readFile(path string) ([]byte, error) { return textfile.ReadFile(path, clusterconf.MaxFile) }
