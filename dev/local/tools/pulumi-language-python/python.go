package main

import (
	"encoding/json"
	"fmt"

	pulumirpc "github.com/pulumi/pulumi/sdk/v3/proto/go"
	"github.com/pulumi/pulumi/sdk/v3/python/toolchain"
)

// resolve returns the Python toolchain that `runtime.options` in Pulumi.yaml selects.
func resolve(info *pulumirpc.ProgramInfo) (toolchain.Toolchain, error) {
	options, err := pythonOptions(info)
	if err != nil {
		return nil, err
	}
	return toolchain.ResolveToolchain(options)
}

// resolvePlugin returns the toolchain of a component plugin. Unlike a program or a policy pack, a plugin never runs
// with the Python on PATH: its default is the virtualenv `venv`.
func resolvePlugin(info *pulumirpc.ProgramInfo) (toolchain.Toolchain, error) {
	options, err := pythonOptions(info)
	if err != nil {
		return nil, err
	}
	if options.Virtualenv == "" && options.Toolchain != toolchain.Uv && options.Toolchain != toolchain.Poetry {
		options.Virtualenv = "venv"
	}
	return toolchain.ResolveToolchain(options)
}

func pythonOptions(info *pulumirpc.ProgramInfo) (toolchain.PythonOptions, error) {
	options := toolchain.PythonOptions{Root: info.GetRootDirectory(), ProgramDir: info.GetProgramDirectory()}
	for key, value := range info.GetOptions().AsMap() {
		text, isText := value.(string)
		if !isText {
			return options, fmt.Errorf("runtime option %q must be a string, not %v", key, value)
		}
		switch key {
		case "virtualenv":
			options.Virtualenv = text
		case "toolchain":
			switch text {
			case "pip":
				options.Toolchain = toolchain.Pip
			case "poetry":
				options.Toolchain = toolchain.Poetry
			case "uv":
				options.Toolchain = toolchain.Uv
			default:
				return options, fmt.Errorf("runtime option \"toolchain\" is %q; it can be pip, poetry or uv", text)
			}
		case "typechecker":
			return options, fmt.Errorf("runtime option \"typechecker\" is %q, but this language host runs no type "+
				"checker; remove it, or install Pulumi's own distribution", text)
		}
	}
	return options, nil
}

// configVariable returns the environment variable that passes the stack config to the SDK, or none if it is empty.
func configVariable(config map[string]string) []string {
	if len(config) == 0 {
		return nil
	}
	return []string{jsonVariable("PULUMI_CONFIG", config)}
}

func jsonVariable[T []string | map[string]string](name string, value T) string {
	encoded, _ := json.Marshal(value) // Strings can always be encoded.
	return name + "=" + string(encoded)
}
