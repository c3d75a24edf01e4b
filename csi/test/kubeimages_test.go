//go:build kubernetes

package test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

const (
	// localRepository is the prefix of all images. The nodes import them, and never pull one.
	localRepository = "localhost"
	// busyboxImage has the tag that the storage suite expects.
	busyboxImage = "busybox:1.37.0-2"
	chartDir     = "packaging/helm/blockhouse-csi"
)

// image is a container image that consists of this machine's programs.
type image struct {
	names   []string // the names and tags within localRepository
	busybox bool     // busybox adds its applets, except those that programs has
	// programs maps the names in the image's /bin to programs of this machine. Their libraries are included.
	programs            map[string]string
	entrypoint, command []string
}

// sidecarImage returns the image of a program under the name that the chart gives to a sidecar.
func sidecarImage(t *testing.T, sidecar, program string) image {
	values, err := os.ReadFile(chartDir + "/values.yaml")
	must(t, err)
	match := regexp.MustCompile(`(?m)^  ` + sidecar + `: (.+)$`).FindSubmatch(values)
	if match == nil {
		t.Fatalf("the chart has no sidecar %s", sidecar)
	}
	return image{names: []string{string(match[1])}, programs: map[string]string{sidecar: program}, entrypoint: []string{sidecar}}
}

// checkSidecarVersions fails the test unless the sidecars are built from the versions that the chart names.
// The attacher is a stand-in, and the registrar is a development commit.
func checkSidecarVersions(t *testing.T) {
	modules, err := os.ReadFile("csi/test/sidecars/go.mod")
	must(t, err)
	for _, sidecar := range []string{"provisioner", "resizer", "snapshotter"} {
		_, version, _ := strings.Cut(sidecarImage(t, sidecar, "").names[0], ":")
		if !regexp.MustCompile(`/external-` + sidecar + `/v\d+ ` + regexp.QuoteMeta(version) + `\s`).Match(modules) {
			t.Fatalf("the chart has the %s %s, but csi/test/sidecars/go.mod does not", sidecar, version)
		}
	}
}

// writeImages writes two OCI archives into dir: driver.tar is the driver's image as "make csi-image"
// builds it, and images.tar has all other images.
func writeImages(t *testing.T, dir string) {
	testproc.Need(t, "umoci", "tar", "busybox", "dash", "ldd")
	checkSidecarVersions(t)
	output(t, build(t, "ociimage", "./internal/cmd/ociimage"), filepath.Join(dir, "driver.tar"), "test", driver(t))
	layout := filepath.Join(t.TempDir(), "layout")
	output(t, "umoci", "init", "--layout", layout)
	for _, m := range []image{
		sidecarImage(t, "provisioner", "csi-provisioner"),
		sidecarImage(t, "resizer", "csi-resizer"),
		sidecarImage(t, "snapshotter", "csi-snapshotter"),
		sidecarImage(t, "registrar", "csi-node-driver-registrar"),
		sidecarImage(t, "attacher", "attacher"),
		{names: []string{"pause:lab"}, busybox: true, entrypoint: []string{"sleep", "365d"}},
		{names: []string{"labcsi:lab"}, programs: map[string]string{"labcsi": build(t, "labcsi", "./test/cmd/labcsi")},
			entrypoint: []string{"labcsi"}},
		// The storage suite needs only a shell from nginx, and GNU dd from glibc-dns-testing. The shell of
		// busybox would run its own dd.
		{names: []string{busyboxImage, "nginx:1.27.0-2"}, busybox: true, command: []string{"sh"}},
		{names: []string{"glibc-dns-testing:2.1.1"}, busybox: true, programs: map[string]string{"sh": "dash", "dd": "dd"}},
		{names: []string{"agnhost:2.66.1"}, busybox: true, programs: map[string]string{"agnhost": "agnhost"},
			entrypoint: []string{"agnhost"}, command: []string{"pause"}},
	} {
		m.addTo(t, layout)
	}
	output(t, "tar", "-C", layout, "-cf", filepath.Join(dir, "images.tar"), ".")
}

// addTo adds the image to an OCI layout.
func (m image) addTo(t *testing.T, layout string) {
	ref := layout + ":" + localRepository + "/" + m.names[0]
	output(t, "umoci", "new", "--image", ref)
	output(t, "umoci", "insert", "--image", ref, m.root(t), "/")
	config := []string{"umoci", "config", "--image", ref, "--config.env=PATH=/bin", "--config.env=GOGC=400"}
	for _, word := range m.entrypoint {
		config = append(config, "--config.entrypoint="+word)
	}
	for _, word := range m.command {
		config = append(config, "--config.cmd="+word)
	}
	output(t, config...)
	for _, name := range m.names[1:] {
		output(t, "umoci", "tag", "--image", ref, localRepository+"/"+name)
	}
}

// root returns a directory with the image's files.
func (m image) root(t *testing.T) string {
	root := filepath.Join(t.TempDir(), "root")
	output(t, "install", "-d", "-m", "755", root)
	output(t, "install", "-d", "-m", "1777", root+"/tmp")
	for name, program := range m.programs {
		path := installProgram(t, program, root+"/bin/"+name)
		libraries, _ := exec.Command("ldd", path).Output() // ldd fails for a static program
		for _, library := range regexp.MustCompile(`/\S+`).FindAllString(string(libraries), -1) {
			installProgram(t, library, root+library)
		}
	}
	if m.busybox {
		applets := strings.Fields(output(t, installProgram(t, "busybox", root+"/bin/busybox"), "--list"))
		for _, name := range slices.DeleteFunc(applets, func(name string) bool { return name == "busybox" || m.programs[name] != "" }) {
			must(t, os.Symlink("busybox", root+"/bin/"+name))
		}
	}
	return root
}

// installProgram copies a program of this machine to path, and returns path.
func installProgram(t *testing.T, program, path string) string {
	t.Helper()
	source, err := testproc.Find(program)
	must(t, err)
	output(t, "install", "-D", source, path)
	return path
}

// output runs a command on this machine, and returns what it prints.
func output(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.Command(args[0], args[1:]...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return string(out)
}
