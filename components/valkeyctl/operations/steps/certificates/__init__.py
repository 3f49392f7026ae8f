"""The generated CA and its certificates, which exist only in Secrets and in the provider process (ADR 20)."""
