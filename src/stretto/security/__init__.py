"""Key files, and the encryption and authentication of frames."""
