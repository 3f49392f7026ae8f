"""`MemberStatus`, and how each topology builds it for the local member."""
