// clusteradm administers a Blockhouse cluster. When it is invoked under another name, through a
// link created by "clusteradm compat install", it behaves as the command of that name.
package main

import (
	"os"

	"github.com/blockhouse-san/blockhouse/cli"
)

func main() {
	os.Exit(cli.Main(os.Args[0], os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
}
