// Command storagesuite runs Kubernetes' external-storage suite against a CSI driver. It has the flags
// of Kubernetes' e2e.test, but contains none of the other suites and no cloud provider.
package main

import (
	"flag"
	"os"
	"testing"

	"github.com/onsi/ginkgo/v2"
	"github.com/onsi/gomega"
	"k8s.io/kubernetes/test/e2e/framework"
	"k8s.io/kubernetes/test/e2e/framework/config"
	_ "k8s.io/kubernetes/test/e2e/framework/debug/init" // prints the events of a failed spec
	_ "k8s.io/kubernetes/test/e2e/storage/external"     // defines the specs for -storage.testdriver
)

// noTest takes the place of the Go test that Ginkgo expects. RunSpecs also returns the result.
type noTest struct{}

func (noTest) Fail() {}

func main() {
	testing.Init() // the framework reads the flags of package testing
	config.CopyFlags(config.Flags, flag.CommandLine)
	framework.RegisterCommonFlags(flag.CommandLine)
	framework.RegisterClusterFlags(flag.CommandLine)
	flag.Parse()
	framework.AfterReadingAllFlags(&framework.TestContext)
	gomega.RegisterFailHandler(framework.Fail)
	suite, reporter := framework.CreateGinkgoConfig()
	if !ginkgo.RunSpecs(noTest{}, "external storage", suite, reporter) {
		os.Exit(1)
	}
}
