//! Who may use the HTTP port where ACLs are enforced, and with whose rights the console acts.
