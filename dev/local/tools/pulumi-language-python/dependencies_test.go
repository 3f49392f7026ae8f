package main

import (
	"context"
	"path/filepath"
	"strings"
	"testing"

	pulumirpc "github.com/pulumi/pulumi/sdk/v3/proto/go"
)

// install writes the metadata of packages, given as name-version, and returns their directory.
func install(t *testing.T, info *pulumirpc.ProgramInfo, packages ...string) string {
	t.Helper()
	site := filepath.Join(info.RootDirectory, "site")
	for _, one := range packages {
		name, version, _ := strings.Cut(one, "-")
		write(t, filepath.Join(site, one+".dist-info", "METADATA"), "Name: "+name+"\nVersion: "+version+"\n", 0o644)
	}
	return site
}

// printSite is a Python whose sys.path has the working directory and the directory of install.
const printSite = `echo; echo "$PWD/site"`

func TestPluginsOfInstalledPackages(t *testing.T) {
	client, _ := connect(t)
	info := project(t, printSite)
	site := install(t, info, "pip-25.0", "pulumi-3.272.0", "pulumi_kubernetes-4.25.1", "pulumi_aws_native-1.2.3",
		"pulumi_random-4.0.0a1", "pulumi_policy-1.21.0", "pulumi_bridged-2.0.0", "pulumi_without_manifest-0.1.0")
	for path, content := range map[string]string{
		"pulumi_kubernetes/pulumi-plugin.json": `{"resource": true, "name": "kubernetes", "version": "4.25.0"}`,
		"pulumi_aws_native/pulumi-plugin.json": `{"resource": true, "server": "https://plugins.example"}`,
		"pulumi_random/pulumi-plugin.json":     `{"resource": true}`,
		"pulumi_policy/pulumi-plugin.json":     `{"resource": false, "name": "policy"}`,
		"pulumi_bridged/pulumi-plugin.json": `{"resource": true, "name": "terraform-provider", "version": "1.0.0",
			"parameterization": {"name": "bridged", "version": "2.0.0", "value": "eyJ9"}}`,
	} {
		write(t, filepath.Join(site, path), content, 0o644)
	}
	response, err := client.GetRequiredPackages(
		context.Background(), &pulumirpc.GetRequiredPackagesRequest{Info: info})
	if err != nil {
		t.Fatal(err)
	}
	expected := []struct{ name, version, server, parameterization string }{
		{"aws-native", "1.2.3", "https://plugins.example", ""},
		{"terraform-provider", "1.0.0", "", "bridged"},
		{"kubernetes", "4.25.0", "", ""},
		{"random", "", "", ""},
		{"without-manifest", "0.1.0", "", ""},
	}
	if len(response.Packages) != len(expected) {
		t.Fatalf("got %v", response.Packages)
	}
	for i, wanted := range expected {
		found := response.Packages[i]
		if found.Name != wanted.name || found.Version != wanted.version || found.Server != wanted.server ||
			found.GetParameterization().GetName() != wanted.parameterization || found.Kind != "resource" {
			t.Errorf("got %v, wanted %v", found, wanted)
		}
	}
}

func TestAnEnvironmentWithoutPipIsRefused(t *testing.T) {
	client, _ := connect(t)
	info := project(t, `[ "$1" != -m ] || exit 1; `+printSite)
	info.Options = options(t, map[string]any{"virtualenv": "venv", "toolchain": "pip"})
	install(t, info, "pulumi-3.272.0")
	write(t, filepath.Join(info.RootDirectory, "uv.lock"), "", 0o644) // The option takes precedence.
	_, err := client.GetRequiredPackages(context.Background(), &pulumirpc.GetRequiredPackagesRequest{Info: info})
	if err == nil || !strings.Contains(err.Error(), "pip list") {
		t.Fatalf("got %v", err)
	}
}

func TestAnOutdatedLockOfAUvWorkspaceIsRefused(t *testing.T) {
	client, _ := connect(t)
	info := project(t, printSite)
	install(t, info, "pip-25.0")
	root := info.RootDirectory
	info.ProgramDirectory = filepath.Join(root, "shop")
	write(t, filepath.Join(root, "shop", "pyproject.toml"), "[project]\nname = 'shop'\n", 0o644)
	write(t, filepath.Join(root, "uv.lock"), "", 0o644)
	write(t, filepath.Join(root, "uv"), `#!/bin/sh
case $1 in --version) echo uv 0.9.0 ;; export) echo outdated lock >&2; exit 1 ;; esac`, 0o755)
	t.Setenv("PATH", root)
	_, err := client.GetRequiredPackages(context.Background(), &pulumirpc.GetRequiredPackagesRequest{Info: info})
	if err == nil || !strings.Contains(err.Error(), "exporting uv dependencies") {
		t.Fatalf("got %v", err)
	}
}

func TestInstalledPackagesAreListed(t *testing.T) {
	client, _ := connect(t)
	info := project(t, printSite)
	site := install(t, info)
	for folder, metadata := range map[string]string{
		"pulumi-3.200.0": "Metadata-Version: 2.4\nName: pulumi\nVersion: 3.200.0\n" +
			"Requires-Dist: grpcio<2,>=1\nRequires-Dist: PyYAML ~= 6.0\n",
		"grpcio-1.70.0": "Name: grpcio\nVersion: 1.70.0\nRequires-Dist: odd.name; extra == 'protobuf'\n\nName: text\n",
		"pyyaml-6.0.2":  "Name: PyYAML\nVersion: 6.0.2\n",
		"odd_name-1":    "Name: Odd_Name\nVersion: 1\n",
		"nameless-1":    "Version: 1\n",
	} {
		write(t, filepath.Join(site, folder+".dist-info", "METADATA"), metadata, 0o644)
	}
	for transitive, expected := range map[bool]string{
		true: "Odd_Name 1, PyYAML 6.0.2, grpcio 1.70.0, pulumi 3.200.0", false: "Odd_Name 1, pulumi 3.200.0",
	} {
		response, err := client.GetProgramDependencies(
			context.Background(),
			&pulumirpc.GetProgramDependenciesRequest{Info: info, TransitiveDependencies: transitive})
		if err != nil {
			t.Fatal(err)
		}
		var told []string
		for _, one := range response.Dependencies {
			told = append(told, one.Name+" "+one.Version)
		}
		if got := strings.Join(told, ", "); got != expected {
			t.Errorf("got %s, wanted %s", got, expected)
		}
	}
}

func TestADamagedManifestIsNamed(t *testing.T) {
	site := t.TempDir()
	path := filepath.Join(site, "pulumi_broken", "pulumi-plugin.json")
	write(t, path, "{", 0o644)
	if _, err := manifestOf("pulumi-broken", []string{site}); err == nil || !strings.HasPrefix(err.Error(), path) {
		t.Fatalf("got %v", err)
	}
}

func TestAbout(t *testing.T) {
	client, _ := connect(t)
	info := project(t, "echo /x/python; echo 3.11.7")
	about, err := client.About(context.Background(), &pulumirpc.AboutRequest{Info: info})
	if err != nil || about.Executable != "/x/python" || about.Version != "3.11.7" {
		t.Fatalf("got %v, %v", about, err)
	}
}
